//! Versioned binary encoding of everything that is stored or sent between instances: log entries,
//! records, snapshots, raft state and RPC messages. Types can gain fields and variants, and data
//! from older versions stays readable.
//!
//! ```text
//! version | the value, encoded with postcard in the layout of that version
//! ```
//!
//! *Version* is a rules version (a varint, one byte below 128). A single struct describes all
//! versions: a field that was added later has an attribute, and takes no bytes in earlier versions.
//!
//! ```ignore
//! struct Peer {
//!     until: Timestamp,
//!     #[serde(with = "crate::base::codec::Since::<3>")] // the default in version 2
//!     note: Option<Note>,
//! }
//! enum Command {
//!     Tick,
//!     #[serde(with = "crate::base::codec::Only::<3>")] // absent in version 2
//!     Mark(Mark),
//! }
//! ```
//!
//! A value is written at the *lowest version that can hold it*, so its bytes do not depend on the
//! binary that writes them. The digests of replicas therefore agree during a rolling upgrade. A new
//! version is written only for a value that uses a new field or variant, which the active rules
//! version must first allow. A version above [`NEWEST`] is refused as [`Newer`].
//!
//! While postcard runs, the current version is kept in a thread-local variable, because serde
//! passes no context to a struct's fields. Encoding and decoding are synchronous, so calls on a
//! thread cannot interleave.

use std::cell::Cell;

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error as _},
};

/// The oldest version of this encoding.
pub const FIRST: u32 = 2;

/// The newest version that this binary can read, write and apply.
pub const NEWEST: u32 = if cfg!(feature = "test-rules") { 18 } else { 17 };

/// The error for data whose version is newer than this binary supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "written by rules version {found}, but this binary ({binary}) knows rules versions up to \
     {newest}: install a newer EMNetChain here; nothing was changed",
    binary = env!("CARGO_PKG_VERSION")
)]
pub struct Newer {
    /// The version that was found.
    pub found: u32,
    /// The newest version that this binary supports.
    pub newest: u32,
}

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecodable {
    /// A newer version wrote the bytes.
    #[error(transparent)]
    Newer(#[from] Newer),
    /// The bytes are not a valid encoding.
    #[error("the bytes cannot be decoded")]
    Malformed,
}

/// One pass of postcard over a value.
#[derive(Clone, Copy)]
struct Pass {
    /// The version that is written or read.
    version: u32,
    /// The lowest version that can hold all the fields and variants visited so far.
    needed: u32,
}

thread_local! {
    /// Outside of this module's functions everything is written, and read, as the newest version.
    static PASS: Cell<Pass> = const { Cell::new(Pass { version: NEWEST, needed: FIRST }) };
}

/// Runs postcard at a version; returns its result and the version that the value needs.
fn with_version<T>(version: u32, run: impl FnOnce() -> T) -> (T, u32) {
    let outer = PASS.replace(Pass { version, needed: FIRST });
    let result = run();
    let pass = PASS.replace(outer);
    (result, pass.needed)
}

/// Encodes a value.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    append(value, Vec::new())
}

/// Encodes a value, and appends it to `bytes`.
///
/// # Panics
/// If postcard cannot encode the value. That does not happen with any type of this project.
pub fn append<T: Serialize + ?Sized>(value: &T, mut bytes: Vec<u8>) -> Vec<u8> {
    let start = bytes.len();
    let mut version = FIRST;
    loop {
        let (encoded, needed) = with_version(version, || {
            postcard::to_extend(&version, &mut bytes)?;
            postcard::to_extend(value, &mut bytes)
        });
        encoded.expect("plain values encode into memory");
        if needed <= version {
            return bytes;
        }
        // The value needs a newer version, so encode it again at that version.
        bytes.truncate(start);
        version = needed;
    }
}

/// Decodes a value that fills the bytes exactly.
///
/// # Errors
/// If a newer version wrote the bytes, or they are not a valid `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Undecodable> {
    match take(bytes)? {
        (value, []) => Ok(value),
        (_, _) => Err(Undecodable::Malformed),
    }
}

/// Decodes a value from the start of `bytes`, and returns it with the remaining bytes.
///
/// # Errors
/// If a newer version wrote the bytes, or they do not start with a valid `T`.
pub fn take<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), Undecodable> {
    let (version, rest) =
        postcard::take_from_bytes::<u32>(bytes).map_err(|_| Undecodable::Malformed)?;
    if version > NEWEST {
        return Err(Newer { found: version, newest: NEWEST }.into());
    }
    if version < FIRST {
        return Err(Undecodable::Malformed);
    }
    let (decoded, _) = with_version(version, || postcard::take_from_bytes(rest));
    decoded.map_err(|_| Undecodable::Malformed)
}

/// Marks a field that was added in version `N`. Earlier versions have no bytes for it, and reading
/// them gives the default.
#[derive(Debug)]
pub struct Since<const N: u32>;

impl<const N: u32> Since<N> {
    /// Writes the field, or nothing where the version has no such field.
    ///
    /// # Errors
    /// If the field's own encoding fails.
    pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default + PartialEq,
        S: Serializer,
    {
        let pass = PASS.get();
        if *value != T::default() {
            PASS.set(Pass { needed: pass.needed.max(N), ..pass });
        }
        if pass.version >= N {
            value.serialize(serializer)
        } else {
            serializer.serialize_unit() // postcard gives a unit no bytes
        }
    }

    /// Reads the field, or takes the default where the version has no such field.
    ///
    /// # Errors
    /// If the field's own decoding fails.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if PASS.get().version >= N { T::deserialize(deserializer) } else { Ok(T::default()) }
    }
}

/// Marks a newtype variant that was added in version `N`. Earlier versions cannot encode it.
#[derive(Debug)]
pub struct Only<const N: u32>;

impl<const N: u32> Only<N> {
    /// Writes the variant's value, and raises the version of the whole encoding to at least `N`.
    ///
    /// # Errors
    /// If the value's own encoding fails.
    pub fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let pass = PASS.get();
        PASS.set(Pass { needed: pass.needed.max(N), ..pass });
        value.serialize(serializer)
    }

    /// Reads the variant's value.
    ///
    /// # Errors
    /// If the data's version is below `N`, or the value's own decoding fails.
    pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        if PASS.get().version < N {
            return Err(D::Error::custom("the encoded version has no such variant"));
        }
        T::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The version that adds the new field and variant of these tests.
    const NEXT: u32 = FIRST + 1;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Before {
        name: String,
        kinds: Vec<BeforeKind>,
        last: u8,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum BeforeKind {
        Plain,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct After {
        name: String,
        #[serde(with = "Since::<NEXT>")]
        note: Option<u32>,
        kinds: Vec<AfterKind>,
        last: u8,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum AfterKind {
        Plain,
        #[serde(with = "Only::<NEXT>")]
        Marked(u16),
    }

    fn before() -> Before {
        Before { name: "a".into(), kinds: vec![BeforeKind::Plain], last: 9 }
    }

    fn after(note: Option<u32>, kinds: Vec<AfterKind>) -> After {
        After { name: "a".into(), note, kinds, last: 9 }
    }

    /// Decodes without checking that this binary supports the version.
    fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Undecodable> {
        let (version, rest) = postcard::take_from_bytes::<u32>(bytes).unwrap();
        with_version(version, || postcard::from_bytes(rest)).0.or(Err(Undecodable::Malformed))
    }

    #[test]
    fn a_value_without_new_fields_keeps_the_old_encoding() {
        let old = encode(&before());
        assert_eq!(old, [2, 1, b'a', 1, 0, 9]);
        assert_eq!(encode(&after(None, vec![AfterKind::Plain])), old);
        assert_eq!(decode(&old), Ok(after(None, vec![AfterKind::Plain])));
    }

    #[test]
    fn a_new_field_or_variant_raises_the_encoded_version() {
        let noted = after(Some(7), vec![AfterKind::Plain]);
        assert_eq!(encode(&noted), [3, 1, b'a', 1, 7, 1, 0, 9]);
        assert_eq!(read::<After>(&encode(&noted)), Ok(noted));
        let marked = after(None, vec![AfterKind::Plain, AfterKind::Marked(300)]);
        assert_eq!(encode(&marked), [3, 1, b'a', 0, 2, 0, 1, 0xac, 2, 9]);
        assert_eq!(read::<After>(&encode(&marked)), Ok(marked));
        let behind = append(&after(Some(7), vec![]), vec![1, 2]);
        assert_eq!(behind, [1, 2, 3, 1, b'a', 1, 7, 0, 9]);
    }

    #[test]
    fn a_new_variant_is_refused_in_an_older_version() {
        assert_eq!(decode::<After>(&[2, 1, b'a', 1, 1, 5, 9]), Err(Undecodable::Malformed));
        assert_eq!(decode::<Before>(&[2, 1, b'a', 1, 1, 5, 9]), Err(Undecodable::Malformed));
    }

    #[test]
    fn a_newer_version_is_reported_differently_from_corruption() {
        let mut bytes = encode(&before());
        bytes[0] = u8::try_from(NEWEST).unwrap() + 1;
        let error = decode::<Before>(&bytes).unwrap_err();
        assert_eq!(error, Newer { found: NEWEST + 1, newest: NEWEST }.into());
        let text = error.to_string();
        assert!(text.contains(&format!("rules version {}", NEWEST + 1)), "{text}");
        assert!(text.contains(&format!("up to {NEWEST}")), "{text}");
        assert!(text.contains("install a newer EMNetChain"), "{text}");
        for damaged in [&[][..], &[0], &[1, 1, b'a', 0, 9], &[2, 9], &[2, 1, b'a', 0, 9, 9]] {
            assert_eq!(decode::<Before>(damaged), Err(Undecodable::Malformed), "{damaged:?}");
        }
    }
}
