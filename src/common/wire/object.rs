//! Parses the text of one message into its fields, as JSON or in the lenient legacy dialect.

use std::{borrow::Cow, fmt};

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::{
    WireError,
    scanner::{Scanner, Step},
};

/// How to treat a message that is not valid JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Reject it, as EMNet does.
    Json,
    /// Parse it as leniently as the original chain and repair servers.
    Seed,
}

/// The fields of one message, in order. The last duplicate key wins.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Object {
    fields: Vec<(String, Value)>,
    /// Whether the message needed the lenient parser.
    is_lenient: bool,
}

/// A field value, limited to the types that the protocols use.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A number, as JavaScript and the original implementation represent it.
    Number(f64),
    /// Null, an object, or an array with non-string items. No message uses these.
    Other,
    /// A string.
    Text(String),
    /// An array of strings.
    Texts(Vec<String>),
    /// True or false.
    Truth(bool),
}

/// Maximum strings kept from an array; the rest are dropped.
pub(super) const TEXTS_MAX: usize = 32;

impl Object {
    /// Reads a text that a [`Scanner`] found to be one message. Invalid UTF-8 becomes U+FFFD.
    pub(super) fn parse(text: &[u8], dialect: Dialect) -> Result<Self, WireError> {
        let text = String::from_utf8_lossy(text);
        match (serde_json::from_str(&text), dialect) {
            (Ok(object), _) => Ok(object),
            (Err(_), Dialect::Seed) => Ok(Self::parse_leniently(&text)),
            (Err(_), Dialect::Json) => Err(WireError::Malformed),
        }
    }

    /// Returns whether the message was valid JSON.
    pub fn is_json(&self) -> bool {
        !self.is_lenient
    }

    /// Returns the value under `key`.
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.fields.iter().rev().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Returns the string under `key`; `None` if there is none or it is not a string.
    pub fn text(&self, key: &str) -> Option<&str> {
        match self.get(key)? {
            Value::Text(text) => Some(text),
            Value::Number(_) | Value::Other | Value::Texts(_) | Value::Truth(_) => None,
        }
    }

    /// Returns the number under `key`; `None` if there is none or it is not a number.
    pub fn number(&self, key: &str) -> Option<f64> {
        match self.get(key)? {
            Value::Number(number) => Some(*number),
            Value::Other | Value::Text(_) | Value::Texts(_) | Value::Truth(_) => None,
        }
    }

    /// Parses like the original implementation: commas separate fields, a colon ends the key, and
    /// quotes are optional.
    fn parse_leniently(text: &str) -> Self {
        let mut fields = Vec::new();
        let mut scanner = Scanner::new();
        let (mut begin, mut key) = (1, None);
        for (at, byte) in text.bytes().enumerate().skip(1) {
            match scanner.step(byte) {
                Step::Colon => key = Some(&text[begin..at]),
                Step::Comma | Step::End => {
                    let part = &text[begin..at];
                    match key.take() {
                        Some(key) => fields.push((lenient_key(key), Value::leniently(part))),
                        None if part.trim().is_empty() => {} // a trailing comma, or no field at all
                        None => fields.push((lenient_key(part), Value::Text(String::new()))),
                    }
                }
                Step::Restart | Step::TooDeep | Step::Within => continue,
            }
            begin = at + 1;
        }
        Self { fields, is_lenient: true }
    }
}

impl Value {
    fn leniently(text: &str) -> Self {
        let text = text.trim();
        let enclosed = |by: (char, char)| text.starts_with(by.0) && text.ends_with(by.1);
        if let Some(text) = unquoted(text) {
            Self::Text(text.into_owned())
        } else if let Ok(number) = text.parse() {
            Self::Number(number)
        } else if let Ok(truth) = text.parse() {
            Self::Truth(truth)
        } else if text == "null" || enclosed(('{', '}')) || enclosed(('[', ']')) {
            Self::Other
        } else {
            Self::Text(text.to_owned())
        }
    }
}

fn lenient_key(text: &str) -> String {
    let text = text.trim();
    unquoted(text).map_or_else(|| text.trim_matches('"').to_owned(), Cow::into_owned)
}

/// Returns the text between the quotes of a string: decoded if it is a JSON string, else literally.
fn unquoted(text: &str) -> Option<Cow<'_, str>> {
    let inner = text.strip_circumfix('"', '"')?;
    Some(serde_json::from_str(text).map_or(Cow::Borrowed(inner), Cow::Owned))
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields;
        impl<'de> Visitor<'de> for Fields {
            type Value = Object;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Object { fields, is_lenient: false })
            }
        }
        deserializer.deserialize_map(Fields)
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Any;
        impl<'de> Visitor<'de> for Any {
            type Value = Value;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("any value")
            }

            fn visit_bool<E>(self, truth: bool) -> Result<Value, E> {
                Ok(Value::Truth(truth))
            }

            fn visit_unit<E>(self) -> Result<Value, E> {
                Ok(Value::Other)
            }

            fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
                Ok(Value::Number(number))
            }

            fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
                Ok(Value::Number(number as f64))
            }

            fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
                Ok(Value::Number(number as f64))
            }

            fn visit_str<E>(self, text: &str) -> Result<Value, E> {
                Ok(Value::Text(text.to_owned()))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
                let mut texts = Vec::new();
                while let Some(item) = items.next_element()? {
                    match item {
                        Value::Text(text) if texts.len() < TEXTS_MAX => texts.push(text),
                        Value::Text(_) => {}
                        Value::Number(_) | Value::Other | Value::Texts(_) | Value::Truth(_) => {
                            while items.next_element::<IgnoredAny>()?.is_some() {}
                            return Ok(Value::Other);
                        }
                    }
                }
                Ok(Value::Texts(texts))
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Ok(Value::Other)
            }
        }
        deserializer.deserialize_any(Any)
    }
}
