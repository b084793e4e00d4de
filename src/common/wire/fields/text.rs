//! For `with`: a field that travels as a string, or as a list of strings. The serde form that such
//! a type has itself is the stored form, which differs.

use std::net::{IpAddr, SocketAddr};

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer, de::Error as _};

use crate::base::{
    departure::DepartureReason,
    ids::{MemberId, Part, PartExt as _, Socket},
    keys::MemberKey,
    limits::ROOM_STATE_PART_BYTES,
    room::{RoomError, StateBytes},
    vicinity::Vicinity,
};

/// A type that travels as a string.
pub(crate) trait TextForm: Sized {
    fn read(text: &str) -> Option<Self>;

    fn write(&self) -> String;

    /// Completes an error's sentence that begins with "node must be".
    fn expected() -> String {
        "valid".to_owned()
    }
}

/// Implements [`TextForm`] with the functions that read and write, and with what is expected.
macro_rules! text_form {
    ($type:ty, $read:expr, $write:expr $(, $expected:literal)?) => {
        impl $crate::wire::fields::text::TextForm for $type {
            fn read(text: &str) -> Option<Self> {
                let read: fn(&str) -> Option<Self> = $read;
                read(text)
            }

            fn write(&self) -> String {
                let write: fn(&Self) -> String = $write;
                write(self)
            }

            $(fn expected() -> String {
                std::fmt::format(format_args!($expected))
            })?
        }
    };
}

/// Declares an enum with the name that each variant has on the wire.
macro_rules! named_enum {
    ($(#[$doc:meta])* $type:ident { $($(#[$meta:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $type {
            $($(#[$meta])* $variant,)*
        }

        impl $type {
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns `None` for an unknown name, which a newer service may send.
            pub fn parse(name: &str) -> Option<Self> {
                [$(Self::$variant),*].into_iter().find(|it| it.as_str() == name)
            }
        }
    };
}

pub(crate) use {named_enum, text_form};

text_form!(IpAddr, |text| text.parse().ok(), Self::to_string);
text_form!(SocketAddr, |text| text.parse().ok(), Self::to_string);
text_form!(Socket, Self::parse, Self::to_string);
text_form!(MemberId, |text| text.parse().ok(), Self::to_string, "an id such as \"n17\"");
text_form!(MemberKey, |text| text.parse().ok(), Self::to_string, "32 bytes in base64url");
text_form!(DepartureReason, Self::parse, Self::to_string);
text_form!(RoomError, |text| Some(Self::parse(text)), |why| why.as_str().to_owned());
text_form!(Vicinity, |text| Some(Self::parse(text)), |near| near.as_str().to_owned());
text_form!(
    Part,
    |text| Self::BOTH.into_iter().find(|part| part.as_str() == text),
    |part| part.as_str().to_owned(),
    "\"head\" or \"tail\""
);
text_form!(
    StateBytes,
    |text| {
        let part = BASE64_STANDARD.decode(text).ok()?;
        (part.len() <= ROOM_STATE_PART_BYTES).then(|| Self(part.into()))
    },
    |part| BASE64_STANDARD.encode(&part.0),
    "base64 of {ROOM_STATE_PART_BYTES} bytes at most"
);

impl<const N: usize> TextForm for [u8; N] {
    fn read(text: &str) -> Option<Self> {
        BASE64_URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok()
    }

    fn write(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(self)
    }

    fn expected() -> String {
        format!("{N} bytes in base64url")
    }
}

/// A [`TextForm`], or an `Option` or a list of one.
pub(crate) trait TextField: Sized {
    fn write_to<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error>;

    fn read_from<'a, D: Deserializer<'a>>(value: D) -> Result<Self, D::Error>;
}

impl<T: TextForm> TextField for T {
    fn write_to<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&self.write())
    }

    fn read_from<'a, D: Deserializer<'a>>(value: D) -> Result<Self, D::Error> {
        let found = <&str>::deserialize(value).ok().and_then(T::read);
        found.ok_or_else(|| D::Error::custom(format!("must be {}", T::expected())))
    }
}

impl<T: TextForm> TextField for Option<T> {
    fn write_to<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(T::write).serialize(out)
    }

    fn read_from<'a, D: Deserializer<'a>>(value: D) -> Result<Self, D::Error> {
        T::read_from(value).map(Some)
    }
}

impl<T: TextForm> TextField for Vec<T> {
    fn write_to<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        Vec::from_iter(self.iter().map(T::write)).serialize(out)
    }

    fn read_from<'a, D: Deserializer<'a>>(value: D) -> Result<Self, D::Error> {
        let items: Option<_> = Vec::<&str>::deserialize(value)?.into_iter().map(T::read).collect();
        items.ok_or_else(|| D::Error::custom(format!("must each be {}", T::expected())))
    }
}

pub(crate) fn serialize<S: Serializer>(field: &impl TextField, out: S) -> Result<S::Ok, S::Error> {
    field.write_to(out)
}

pub(crate) fn deserialize<'a, D: Deserializer<'a>, T: TextField>(value: D) -> Result<T, D::Error> {
    T::read_from(value)
}

/// For `with`: a list whose invalid items are skipped. What is no list counts as empty.
pub(crate) mod lossy {
    use serde::{Deserialize as _, Deserializer};

    use super::TextForm;
    pub(crate) use super::serialize;

    pub(crate) fn deserialize<'a, D: Deserializer<'a>, T: TextForm>(
        value: D,
    ) -> Result<Vec<T>, D::Error> {
        Ok(Vec::<&str>::deserialize(value).into_iter().flatten().filter_map(T::read).collect())
    }
}
