//! A model of the original implementation's two servers. A new client is paired with the previous
//! one, and two RECONNECTs with the same id with each other. It detects no crashes and lacks
//! protocol 2.

use std::collections::BTreeMap;

use super::{Answer, Open, object, received};
use crate::{
    base::ids::{Part, Socket},
    client::core::Input,
    wire::{Object, chain, repair},
};

#[derive(Default)]
pub(super) struct Original {
    waiting: Option<(Open, Object)>,
    repairs: BTreeMap<String, (Open, Object)>,
}

fn socket(object: &Object, key: &str) -> Socket {
    Socket::parse(object.text(key).unwrap()).unwrap()
}

fn ended((node, connection): Open) -> Answer {
    (node, Input::Disconnected { connection, why: None })
}

impl Original {
    pub(super) fn handle_request(&mut self, from: Open, request: &str) -> Vec<Answer> {
        let request = object(request.as_bytes());
        if request.text("msg") == Some("CONNECT") {
            assert_eq!(repair::parse_reply(&request), None, "it is a question");
            let Some((first, its)) = self.waiting.replace((from, request.clone())) else {
                return Vec::new();
            };
            let of_first = chain::reply(Part::Head, &socket(&request, "tail"));
            let of_second = chain::reply(Part::Tail, &socket(&its, "head"));
            return vec![received(first, &of_first), ended(first), received(from, &of_second)];
        }
        let id = request.text("id").unwrap().to_owned();
        let Some((first, its)) = self.repairs.remove(&id) else {
            self.repairs.insert(id, (from, request));
            return Vec::new();
        };
        let [of_first, of_second] =
            [&request, &its].map(|other| repair::reply(&socket(other, "ip")));
        vec![received(from, &of_second), ended(from), received(first, &of_first), ended(first)]
    }
}
