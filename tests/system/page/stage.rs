//! A proxy that serves a real instance under a path prefix. It forwards requests, except for the
//! paths whose responses the test has mocked.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use serde_json::Value;

use crate::support::{Client, Service};

/// The simulated latency of a response, which makes concurrent requests overlap measurably.
const WAY: Duration = Duration::from_millis(20);

/// The proxy, whose threads run until the test process exits.
pub(crate) struct Stage {
    address: SocketAddr,
    play: Arc<Play>,
}

/// The state that the proxy's threads share.
struct Play {
    behind: SocketAddr,
    answers: Mutex<BTreeMap<String, (u16, Value)>>,
    heard: Mutex<Heard>,
}

/// The requests that the proxy has received.
#[derive(Default)]
struct Heard {
    queries: Vec<String>,
    at_once: usize,
    at_once_max: usize,
}

impl Stage {
    /// Starts a proxy in front of `service`, with no mocked responses yet.
    pub(crate) fn before(service: &Service) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let play = Arc::new(Play {
            behind: service.address("HTTP"),
            answers: Mutex::default(),
            heard: Mutex::default(),
        });
        let stage = Self { address, play: Arc::clone(&play) };
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let play = Arc::clone(&play);
                thread::spawn(move || play.serve(stream));
            }
        });
        stage
    }

    /// Returns the URL of the status page behind the proxy.
    pub(crate) fn url(&self) -> String {
        format!("http://{}/below/a/path/", self.address)
    }

    /// Mocks the response to all later requests for `path`.
    pub(crate) fn play(&self, path: &str, code: u16, answer: Value) {
        self.play.answers.lock().unwrap().insert(path.to_owned(), (code, answer));
    }

    /// Returns the requested paths and queries that start with `beginning`, oldest first.
    pub(crate) fn asked(&self, beginning: &str) -> Vec<String> {
        let heard = self.play.heard.lock().unwrap();
        let queries = heard.queries.iter().filter(|query| query.starts_with(beginning));
        queries.cloned().collect()
    }

    /// Returns the highest number of API requests that were in flight at the same time.
    pub(crate) fn at_once_max(&self) -> usize {
        self.play.heard.lock().unwrap().at_once_max
    }
}

impl Play {
    /// Serves one request, unless the browser closes the connection first.
    fn serve(&self, mut stream: TcpStream) {
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok);
        let Some(first) = lines.next() else { return };
        while lines.next().is_some_and(|line| !line.is_empty()) {}
        let path = first.split(' ').nth(1).unwrap();
        let Some(query) = path.strip_prefix("/below/a/path/") else { return };
        let is_question = query.starts_with("status") || query.starts_with("api/");
        self.begins(query, is_question);
        thread::sleep(WAY);
        let answer = self.answer(query);
        self.heard.lock().unwrap().at_once -= usize::from(is_question);
        // The browser may have cancelled the request.
        let _ = stream.write_all(answer.as_bytes());
    }

    fn begins(&self, query: &str, is_question: bool) {
        let mut heard = self.heard.lock().unwrap();
        heard.queries.push(query.to_owned());
        heard.at_once += usize::from(is_question);
        heard.at_once_max = heard.at_once_max.max(heard.at_once);
    }

    fn answer(&self, query: &str) -> String {
        let path = query.split('?').next().unwrap();
        let played = self.answers.lock().unwrap().get(path).cloned();
        let Some((code, answer)) = played else {
            let request =
                format!("GET /{query} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
            return Client::say(self.behind, request).rest();
        };
        let body = answer.to_string();
        format!(
            "HTTP/1.1 {code} Played\r\ncontent-type: application/json\r\nconnection: close\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        )
    }
}
