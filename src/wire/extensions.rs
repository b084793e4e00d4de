//! Additions to protocol 2: optional capabilities, and the messages that came with them. They live
//! beside [`super::v2`], whose public enums cannot grow without breaking programs that match them.

use serde::Serialize;

use super::{
    Object, Value,
    v2::{PROBE_CAPABILITY, ServerMessage},
};

/// Asks a client to show that it is running.
pub(crate) const PROBE: &[u8] = b"{\"msg\":\"PROBE\"}\n";

/// The error code for the clients of a chain that an operator has dropped.
pub(crate) const CHAIN_DROPPED: &str = "CHAIN_DROPPED";

/// The capabilities that a client announces in `caps` and that this version knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Capabilities {
    pub(crate) probe: bool,
}

impl Capabilities {
    /// Reads them from a CONNECT. `None` if it has no such list: the field is optional, and earlier
    /// versions ignored it whatever its type.
    pub(crate) fn announced_in(connect: &Object) -> Option<Self> {
        let Some(Value::Texts(names)) = connect.get("caps") else { return None };
        Some(Self { probe: names.iter().any(|name| name == PROBE_CAPABILITY) })
    }

    /// Encodes a HELLO that confirms them.
    pub(crate) fn confirm_in(self, hello: &ServerMessage<'_>) -> Vec<u8> {
        #[derive(Serialize)]
        struct Hello<'a> {
            #[serde(flatten)]
            hello: &'a ServerMessage<'a>,
            caps: &'a [&'a str],
        }
        line(&Hello { hello, caps: if self.probe { &[PROBE_CAPABILITY] } else { &[] } })
    }
}

/// Encodes the final ERROR for a client whose chain was dropped.
pub(crate) fn chain_dropped() -> Vec<u8> {
    #[derive(Serialize)]
    struct Error {
        msg: &'static str,
        code: &'static str,
        retry: bool,
        text: &'static str,
    }
    let text = "an operator has dropped this chain";
    line(&Error { msg: "ERROR", code: CHAIN_DROPPED, retry: false, text })
}

fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("strings and numbers encode");
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_capabilities_and_other_types_are_ignored() {
        let read = |caps: &str| {
            let connect = serde_json::from_str(&format!(r#"{{"caps":{caps}}}"#)).unwrap();
            Capabilities::announced_in(&connect).map(|it| it.probe)
        };
        assert_eq!(read(r#"["teleport","probe"]"#), Some(true));
        assert_eq!([read(r#"["teleport"]"#), read("[]")], [Some(false); 2]);
        assert_eq!([read(r#""probe""#), read("[1]"), read("null")], [None; 3]);
    }
}
