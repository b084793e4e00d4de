//! A real browser, driven through WebDriver. The few requests are plain HTTP with JSON, and are
//! written directly because a client library would add more crates than the service has.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{PATIENCE, eventually, free_address};

/// A script that returns the visible texts with a contrast below 4.5 to 1 (WCAG 2, level AA). Like
/// WCAG, it exempts disabled controls.
const FAINT: &str = "
    const canvas = document.createElement('canvas').getContext('2d', { willReadFrequently: true });
    const parts = (colour) => {
        canvas.clearRect(0, 0, 1, 1);
        canvas.fillStyle = colour;
        canvas.fillRect(0, 0, 1, 1);
        return canvas.getImageData(0, 0, 1, 1).data;
    };
    const light = (colour) => {
        const linear = [...parts(colour)].slice(0, 3).map((part) => part / 255)
            .map((part) => part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4);
        return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2];
    };
    const ground = (node) => {
        for (; node; node = node.parentElement) {
            const colour = getComputedStyle(node).backgroundColor;
            if (parts(colour)[3] === 255) return colour;
        }
        return 'white';
    };
    const isText = (node) => node.nodeType === Node.TEXT_NODE && node.data.trim();
    const hasText = (node) => [...node.childNodes].some(isText);
    return [...document.body.querySelectorAll('*')]
        .filter((node) => node.checkVisibility() && hasText(node) && !node.closest(':disabled'))
        .map((node) => {
            const lights = [getComputedStyle(node).color, ground(node)].map(light).sort();
            const [dark, bright] = lights.sort((a, b) => a - b);
            return [(bright + 0.05) / (dark + 0.05), node.textContent.trim()];
        })
        .filter(([contrast]) => contrast < 4.5)
        .map(([contrast, text]) => `${contrast.toFixed(1)}: ${text}`);";

/// WebDriver's codes for keys.
pub(crate) const ESCAPE: char = '\u{e00c}';
pub(crate) const TAB: char = '\u{e004}';

/// A separate browser process with one window.
pub(crate) struct Browser {
    driver: Child,
    address: SocketAddr,
    session: String,
    _profile: TempDir,
}

impl Browser {
    /// Starts a browser and opens `url`.
    pub(crate) fn open(url: &str) -> Self {
        // With port 0, the driver picks a port that is free in IPv6, and exits if that port is
        // taken in IPv4.
        let address = free_address();
        let mut driver = Command::new("chromedriver")
            .arg(format!("--port={}", address.port()))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(driver.stdout.take().unwrap()).lines();
        let mut said = String::new();
        while !said.contains("started successfully") {
            said += &lines.next().unwrap_or_else(|| panic!("the driver ended: {said}")).unwrap();
        }
        // Drain the driver's output, so that a full pipe cannot block it.
        thread::spawn(move || lines.map_while(Result::ok).for_each(drop));
        let profile = TempDir::new().unwrap();
        let mut browser = Self { driver, address, session: String::new(), _profile: profile };
        let profile = format!("--user-data-dir={}", browser._profile.path().display());
        let arguments =
            ["--headless=new", "--no-sandbox", "--disable-dev-shm-usage", "--disable-gpu"];
        let arguments: Vec<&str> = arguments.into_iter().chain([profile.as_str()]).collect();
        let wishes = json!({
            "goog:chromeOptions": { "args": arguments },
            "goog:loggingPrefs": { "browser": "ALL" },
        });
        let wishes = json!({ "capabilities": { "alwaysMatch": wishes } });
        let begun = browser.call("POST", "/session", &wishes);
        browser.session = format!("/session/{}", begun["sessionId"].as_str().unwrap());
        browser.resize(1280, 900);
        browser.paint("light");
        browser.go(url);
        browser
    }

    pub(crate) fn go(&self, url: &str) {
        self.ask("url", &json!({ "url": url }));
    }

    /// Sets the viewport's size in pixels. A width below 600 emulates a phone.
    pub(crate) fn resize(&self, width: u32, height: u32) {
        let is_phone = width < 600;
        let size = json!({
            "width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone,
        });
        self.command("Emulation.setDeviceMetricsOverride", &size);
    }

    /// Sets the preferred colour scheme: "light" or "dark".
    pub(crate) fn paint(&self, scheme: &str) {
        let features = json!([
            { "name": "prefers-color-scheme", "value": scheme },
            { "name": "prefers-reduced-motion", "value": "reduce" },
        ]);
        self.command("Emulation.setEmulatedMedia", &json!({ "features": features }));
    }

    /// Runs a script in the page, and returns its result.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.ask("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until a script returns `wanted`.
    pub(crate) fn until(&self, script: &str, wanted: &Value) {
        let mut last = Value::Null;
        let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            eventually(&format!("{script} is {wanted}"), || {
                last = self.run(script);
                (last == *wanted).then_some(())
            });
        }));
        if let Err(panic) = found {
            eprintln!("it is {last}\n{}", self.run("return document.body.innerText"));
            std::panic::resume_unwind(panic);
        }
    }

    /// Returns the visible text of the first element that matches `selector`.
    pub(crate) fn text(&self, selector: &str) -> String {
        let script = format!("return document.querySelector({selector:?}).innerText");
        self.run(&script).as_str().unwrap().to_owned()
    }

    /// Waits until an element's text contains all `words`.
    pub(crate) fn until_text(&self, selector: &str, words: &[&str]) {
        let words = json!(words);
        let has_all = format!(
            "const text = document.querySelector({selector:?})?.innerText ?? '';
             const missing = {words}.filter((word) => !text.includes(word));
             return missing.length ? `${{missing}} is not in: ${{text}}` : '';"
        );
        self.until(&has_all, &json!(""));
    }

    /// Waits until an element is wholly on the screen, and no other element covers its middle.
    pub(crate) fn until_in_sight(&self, selector: &str) {
        let is_in_sight = format!(
            "const element = document.querySelector({selector:?});
             const {{ top, bottom, left, right }} = element?.getBoundingClientRect() ?? {{}};
             return top >= 0 && bottom <= innerHeight && element.contains(
                 document.elementFromPoint((left + right) / 2, (top + bottom) / 2));"
        );
        self.until(&is_in_sight, &json!(true));
    }

    /// Presses a key, wherever the focus is.
    pub(crate) fn press(&self, key: char) {
        let actions = ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": actions });
        self.ask("actions", &json!({ "actions": [keyboard] }));
    }

    /// Clicks the first element that a selector finds.
    pub(crate) fn click(&self, selector: &str) {
        let element = self.find(selector);
        self.ask(&format!("element/{element}/click"), &json!({}));
    }

    /// Types a text into an element.
    pub(crate) fn write(&self, selector: &str, text: &str) {
        let element = self.find(selector);
        self.ask(&format!("element/{element}/clear"), &json!({}));
        self.ask(&format!("element/{element}/value"), &json!({ "text": text }));
    }

    fn find(&self, selector: &str) -> String {
        let wanted = json!({ "using": "css selector", "value": selector });
        let found = self.ask("element", &wanted);
        found.as_object().unwrap().values().next().unwrap().as_str().unwrap().to_owned()
    }

    /// Returns the messages that the browser's console has logged since the last call.
    pub(crate) fn complaints(&self) -> Vec<String> {
        let lines = self.ask("se/log", &json!({ "type": "browser" }));
        let lines = lines.as_array().unwrap().iter();
        lines.map(|line| line["message"].as_str().unwrap().to_owned()).collect()
    }

    /// Fails if the page needs scrolling sideways, or has text that is hard to read.
    pub(crate) fn assert_readable(&self) {
        let width =
            "return document.documentElement.scrollWidth - document.documentElement.clientWidth";
        assert_eq!(self.run(width), json!(0), "it is too wide");
        assert_eq!(self.run(FAINT), json!([]), "too little contrast");
    }

    /// Runs [`Self::assert_readable`] and takes a screenshot: on desktop and phone, light and dark.
    pub(crate) fn assert_readable_everywhere(&self, name: &str) {
        for (place, width, height) in [("phone", 360, 740), ("desk", 1280, 900)] {
            self.resize(width, height);
            for scheme in ["dark", "light"] {
                self.paint(scheme);
                self.assert_readable();
                self.picture(&format!("{name}-{place}-{scheme}"));
            }
        }
    }

    /// Saves a screenshot of the viewport.
    pub(crate) fn picture(&self, name: &str) {
        let below_target = || PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("page");
        let folder = std::env::var_os("EMNETCHAIN_SCREENSHOTS");
        let folder = folder.map_or_else(below_target, PathBuf::from);
        fs::create_dir_all(&folder).unwrap();
        let path = folder.join(format!("{name}.png"));
        let taken = self.call("GET", &format!("{}/screenshot", self.session), &Value::Null);
        fs::write(&path, from_base64(taken.as_str().unwrap())).unwrap();
        eprintln!("picture: {}", path.display());
    }

    /// Sends a command of the Chrome DevTools Protocol.
    fn command(&self, name: &str, parameters: &Value) {
        self.ask("goog/cdp/execute", &json!({ "cmd": name, "params": parameters }));
    }

    fn ask(&self, what: &str, body: &Value) -> Value {
        self.call("POST", &format!("{}/{what}", self.session), body)
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let request = request(self.address, method, path, &body);
        let answer = exchange(self.address, &request);
        let answer = answer.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        let (status, mut answer) = answer;
        assert!(status.starts_with("HTTP/1.1 200 "), "{method} {path}: {answer}");
        answer["value"].take()
    }
}

fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> String {
    let length = body.len();
    format!("{method} {path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {length}\r\n\r\n{body}")
}

/// Sends a request, and returns the response's status line and body. The body is read by its
/// length, because the driver keeps the connection open.
fn exchange(address: SocketAddr, request: &str) -> io::Result<(String, Value)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(request.as_bytes())?;
    let mut reader = BufReader::new(stream);
    let (mut status, mut length) = (String::new(), 0);
    reader.read_line(&mut status)?;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        match line.trim_end().split_once(':') {
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                length = value.trim().parse().expect("a length");
            }
            Some(_) => {}
            None => break,
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    Ok((status, serde_json::from_slice(&body)?))
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The browser is the driver's child, and ends with its session.
        let end = request(self.address, "DELETE", &self.session, "");
        let ended = (!self.session.is_empty()).then(|| exchange(self.address, &end));
        let _ = self.driver.kill();
        let _ = self.driver.wait();
        let is_left = matches!(ended, Some(Err(_)));
        assert!(!is_left || thread::panicking(), "a browser is left over: {ended:?}");
    }
}

fn from_base64(text: &str) -> Vec<u8> {
    let digit = |letter: u8| match letter {
        b'A'..=b'Z' => letter - b'A',
        b'a'..=b'z' => letter - b'a' + 26,
        b'0'..=b'9' => letter - b'0' + 52,
        b'+' => 62,
        _ => 63,
    };
    let mut bytes = Vec::new();
    for letters in text.trim_end_matches('=').as_bytes().chunks(4) {
        let bits = letters.iter().fold(0u32, |bits, letter| bits << 6 | u32::from(digit(*letter)));
        let bits = bits << (6 * (4 - letters.len()) + 8);
        bytes.extend(&bits.to_be_bytes()[..letters.len() - 1]);
    }
    bytes
}
