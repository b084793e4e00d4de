//! The serde format of protocol 2: a flat JSON object, whose `msg` names a variant of an enum, and
//! whose other fields are that variant's.
//!
//! serde's own `tag = "msg"` would copy each message into a buffer, and could not say which field
//! is invalid. So the enums have no `tag`, and this module places `msg`.
//!
//! - A variant that is renamed to `SIGNAL+node` is a SIGNAL that has the field `node`.
//! - A field is a boolean, a whole number, a string, a list of strings, or an `Option` of these.
//!   Other types travel as [`text`]. `flatten` does not work.
//! - A field may be absent only if it has a `default`, even if it is an `Option`.
//! - Unknown fields are ignored, and the last of two fields with one name wins.

pub(super) mod text;

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{
        DeserializeSeed, EnumAccess, Error as _, SeqAccess, VariantAccess, Visitor,
        value::{BorrowedStrDeserializer, Error, SeqDeserializer, UsizeDeserializer},
    },
    forward_to_deserialize_any,
};

use super::{Object, Value};

/// The largest integer that every JSON parser reads exactly (RFC 8259, 6).
pub(super) const INTEGER_MAX: u64 = (1 << 53) - 1;

#[cfg(feature = "test-util")]
thread_local! {
    /// The number of messages that this thread has encoded, for tests of the encoding cost.
    pub static LINES_ENCODED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Encodes a message as one line, newline included.
pub(super) fn encode(message: &impl Serialize) -> String {
    #[cfg(feature = "test-util")]
    LINES_ENCODED.set(LINES_ENCODED.get() + 1);
    // serde writes `"PING"` or `{"LOST":{"part":"head","link":7}}`.
    let json = serde_json::to_string(message).expect("strings and numbers encode");
    let (variant, rest) = json.trim_start_matches(['{', '"']).split_once('"').expect("an enum");
    let msg = variant.split_once('+').map_or(variant, |(msg, _)| msg);
    let fields = rest.strip_circumfix(":{", "}}").unwrap_or_default();
    let comma = if fields.is_empty() { "" } else { "," };
    [r#"{"msg":""#, msg, "\"", comma, fields, "}\n"].concat()
}

/// What to do with an invalid field that has a default.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnInvalid {
    Fail,
    UseDefault,
}

/// The first field that is invalid or missing.
pub(super) struct InvalidField {
    pub(super) name: &'static str,
    /// The rest of a sentence that begins with the name.
    pub(super) why: Error,
}

/// Decodes a message. An unknown `msg` becomes the variant that has `serde(other)`.
pub(super) fn decode<'a, T: Deserialize<'a>>(
    object: &'a Object,
    on_invalid: OnInvalid,
) -> Result<T, InvalidField> {
    let mut reader = ObjectReader { object, on_invalid, names: &[], field: "msg" };
    T::deserialize(&mut reader).map_err(|why| InvalidField {
        name: reader.field,
        why: if object.get(reader.field).is_some() { why } else { Error::custom("is missing") },
    })
}

/// For `skip_serializing_if`.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// For `deserialize_with`: reads an invalid value as the default, even with [`OnInvalid::Fail`].
pub(super) fn or_default<'a, D: Deserializer<'a>, T: Deserialize<'a> + Default>(
    value: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(value).unwrap_or_default())
}

/// For `deserialize_with`: reads a string of at most `BYTES` bytes.
pub(super) fn at_most<'a, D: Deserializer<'a>, const BYTES: usize>(
    value: D,
) -> Result<String, D::Error> {
    let text = String::deserialize(value)?;
    let too_long = || D::Error::custom(format!("may have {BYTES} bytes at most"));
    (text.len() <= BYTES).then_some(text).ok_or_else(too_long)
}

/// For `deserialize_with`: reads an interval that a server sets, in seconds, up to an hour.
pub(super) fn seconds<'a, D: Deserializer<'a>>(value: D) -> Result<u64, D::Error> {
    Ok(f64::deserialize(value)?.clamp(0.0, 3600.0) as u64)
}

/// Presents a message to serde. It gives a variant by its index and the fields in their declared
/// order, so the derived code that matches names is never linked, which a page would download.
struct ObjectReader<'a> {
    object: &'a Object,
    on_invalid: OnInvalid,
    /// The names of the variants, and then those of the fields that are left.
    names: &'static [&'static str],
    /// The field that was read last.
    field: &'static str,
}

impl<'a> ObjectReader<'a> {
    /// Returns the index of the message's variant, or an index beyond the last variant.
    fn variant_index(&self) -> usize {
        let msg = self.object.text("msg");
        let fits = |variant: &str| match variant.split_once('+') {
            Some((name, field)) => Some(name) == msg && self.object.get(field).is_some(),
            None => Some(variant) == msg,
        };
        let fitting = self.names.iter().enumerate().filter(|(_, variant)| fits(variant));
        fitting.max_by_key(|(_, variant)| variant.len()).map_or(self.names.len(), |(at, _)| at)
    }

    fn next_value(&mut self) -> Option<&'a Value> {
        self.field = self.names.split_off_first()?;
        self.object.get(self.field)
    }
}

impl<'a> Deserializer<'a> for &mut ObjectReader<'a> {
    type Error = Error;

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        _: &str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.names = variants;
        visitor.visit_enum(self)
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.struct_variant(fields, visitor)
    }

    fn deserialize_any<V: Visitor<'a>>(self, _: V) -> Result<V::Value, Error> {
        unreachable!("a message has named fields")
    }

    forward_to_deserialize_any! {
        <V: Visitor<'a>>
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}

impl<'a> EnumAccess<'a> for &mut ObjectReader<'a> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'a>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(UsizeDeserializer::new(self.variant_index()))?, self))
    }
}

impl<'a> VariantAccess<'a> for &mut ObjectReader<'a> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'a>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'a>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'a>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.names = fields;
        visitor.visit_seq(self)
    }
}

impl<'a> SeqAccess<'a> for ObjectReader<'a> {
    type Error = Error;

    /// After `None`, serde takes the field's default and goes on, or fails if it has none.
    fn next_element_seed<S: DeserializeSeed<'a>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        match self.next_value().map(|value| seed.deserialize(value)) {
            Some(Err(_)) if self.on_invalid == OnInvalid::UseDefault => Ok(None),
            result => result.transpose(),
        }
    }
}

/// Its errors never quote the value, which may be a secret.
impl<'a> Deserializer<'a> for &'a Value {
    type Error = Error;

    fn deserialize_bool<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let Value::Truth(truth) = self else { return Err(Error::custom("must be a boolean")) };
        visitor.visit_bool(*truth)
    }

    fn deserialize_str<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let Value::Text(text) = self else { return Err(Error::custom("must be a string")) };
        visitor.visit_borrowed_str(text)
    }

    fn deserialize_string<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let Value::Texts(texts) = self else {
            return Err(Error::custom("must be a list of strings"));
        };
        visitor.visit_seq(SeqDeserializer::new(
            texts.iter().map(|text| BorrowedStrDeserializer::new(text)),
        ))
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_f64<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let Value::Number(number) = self else { return Err(Error::custom("must be a number")) };
        visitor.visit_f64(*number)
    }

    /// Every other type must be an integer.
    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let invalid = || Error::custom("must be a whole number from 0 to 9007199254740991");
        visitor.visit_u64(integer(self).ok_or_else(invalid)?)
    }

    forward_to_deserialize_any! {
        <V: Visitor<'a>>
        i8 i16 i32 i64 u8 u16 u32 u64 f32 char bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

/// Returns a number that is whole and at most [`INTEGER_MAX`], and therefore exact.
fn integer(value: &Value) -> Option<u64> {
    let Value::Number(number @ 0.0..) = *value else { return None };
    // The cast rounds down, so it loses nothing only if the number is whole. `fract` would do, but
    // the optimiser may call it before it checks that there is a number. That is harmless, yet
    // users of the C library would see an uninitialised value in valgrind's reports.
    let integer = number as u64;
    (integer <= INTEGER_MAX && integer as f64 >= number).then_some(integer)
}
