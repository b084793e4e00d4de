//! The original's two servers: a newcomer gets the one before it, and two that ask by one id get
//! each other. They know nothing of crashes, and nothing of protocol 2.

use std::collections::BTreeMap;

use super::{Answer, Open, Service, object, said};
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

fn ended((node, call): Open) -> Answer {
    (node, Input::Ended { call, why: None })
}

impl Service for Original {
    fn hear(&mut self, from: Open, words: &str) -> Vec<Answer> {
        let words = object(words.as_bytes());
        if words.text("msg") == Some("CONNECT") {
            assert_eq!(repair::parse_reply(&words), None, "it is a question");
            let Some((first, its)) = self.waiting.replace((from, words.clone())) else {
                return Vec::new();
            };
            let of_first = chain::reply(Part::Head, &socket(&words, "tail"));
            let of_second = chain::reply(Part::Tail, &socket(&its, "head"));
            return vec![said(first, &of_first), ended(first), said(from, &of_second)];
        }
        let id = words.text("id").unwrap().to_owned();
        let Some((first, its)) = self.repairs.remove(&id) else {
            self.repairs.insert(id, (from, words));
            return Vec::new();
        };
        let [of_first, of_second] = [&words, &its].map(|other| repair::reply(&socket(other, "ip")));
        vec![said(from, &of_second), ended(from), said(first, &of_first), ended(first)]
    }

    fn lose(&mut self, _: Open) -> Vec<Answer> {
        Vec::new()
    }

    fn end(&mut self) -> Vec<Open> {
        let Self { waiting, repairs } = std::mem::take(self);
        repairs.into_values().chain(waiting).map(|(open, _)| open).collect()
    }
}
