//! The deserializer.

use std::vec;

use serde::{
    Deserializer,
    de::{DeserializeSeed, IntoDeserializer, MapAccess, SeqAccess, Visitor, value::StringDeserializer},
    forward_to_deserialize_any,
};
use serde_json::{Error, Map, Value};

/// A JSON value whose objects accept field names in any case when they are read as structs. Keys of maps, such as labels,
/// stay unchanged.
pub struct Folded(pub Value);

/// Renames the fields of an object to the struct's names. An exact match wins; among others, the last one. Null
/// leaves a field as it is.
pub fn renamed(object: Map<String, Value>, fields: &[&str]) -> Vec<(String, Value)> {
    let mut named: Vec<(String, Value, bool)> = Vec::with_capacity(object.len());
    for (key, value) in object.into_iter().filter(|(_, value)| !value.is_null()) {
        let exact = fields.contains(&key.as_str());
        let name = match fields.iter().find(|f| !exact && f.eq_ignore_ascii_case(&key)) {
            Some(field) => (*field).to_owned(),
            None => key,
        };
        match named.iter_mut().find(|(other, ..)| *other == name) {
            Some(known) if !known.2 || exact => *known = (name, value, exact),
            Some(_) => {}
            None => named.push((name, value, exact)),
        }
    }
    named.into_iter().map(|(name, value, _)| (name, value)).collect()
}

/// Methods that read null as this value.
macro_rules! or_zero {
    ($($zero:expr => $($method:ident)+;)+) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            if self.0.is_null() { Self($zero.into()) } else { self }.deserialize_any(visitor)
        }
    )+)+};
}

impl<'de> Deserializer<'de> for Folded {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(values) => visitor.visit_seq(Items(values.into_iter())),
            Value::Object(fields) => visitor
                .visit_map(Fields { rest: fields.into_iter().collect::<Vec<_>>().into_iter(), value: None }),
            plain => plain.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0 {
            Value::Object(object) => {
                visitor.visit_map(Fields { rest: renamed(object, fields).into_iter(), value: None })
            }
            other => Self(other).deserialize_map(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    or_zero! {
        false => deserialize_bool;
        0 => deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_f32 deserialize_f64;
        0 => deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64;
        "" => deserialize_str deserialize_string;
        Vec::<Value>::new() => deserialize_seq;
        Map::new() => deserialize_map;
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

struct Items(vec::IntoIter<Value>);

impl<'de> SeqAccess<'de> for Items {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.0.next().map(|value| seed.deserialize(Folded(value))).transpose()
    }
}

struct Fields {
    rest: vec::IntoIter<(String, Value)>,
    value: Option<Value>,
}

impl<'de> MapAccess<'de> for Fields {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let Some((key, value)) = self.rest.next() else { return Ok(None) };
        self.value = Some(value);
        let key: StringDeserializer<Error> = key.into_deserializer();
        seed.deserialize(key).map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(Folded(self.value.take().unwrap_or_default()))
    }
}
