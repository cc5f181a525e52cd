//! The deserializer.
//!
//! Each method of a visitor that it may call is compiled for each type that is read, with all types below it. So it hands a struct
//! nothing but a map, and leaves no visitor but an enum's to another deserializer.

use std::{iter::Enumerate, vec};

use serde::{
    Deserializer,
    de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Unexpected, Visitor, value::StrDeserializer},
    forward_to_deserialize_any,
};
use serde_json::{Map, Value};

use crate::Error;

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
            Value::Null => visitor.visit_unit(),
            Value::Bool(is_true) => visitor.visit_bool(is_true),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(unsigned), _) => visitor.visit_u64(unsigned),
                (None, Some(signed)) => visitor.visit_i64(signed),
                (None, None) => visitor.visit_f64(number.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(text) => visitor.visit_string(text),
            Value::Array(values) => visitor.visit_seq(Items(values.into_iter().enumerate())),
            Value::Object(fields) => visitor.visit_map(Fields::of(fields.into_iter().collect())),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let object = match self.0 {
            Value::Object(object) => object,
            Value::Null => Map::new(),
            other => return Err(Error::invalid_type(unexpected(&other), &visitor)),
        };
        visitor.visit_map(Fields::of(renamed(object, fields)))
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
        Ok(self.0.deserialize_enum(name, variants, visitor)?)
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

fn unexpected(value: &Value) -> Unexpected<'_> {
    match value {
        Value::Null => Unexpected::Unit,
        Value::Bool(is_true) => Unexpected::Bool(*is_true),
        Value::Number(_) => Unexpected::Other("number"),
        Value::String(text) => Unexpected::Str(text),
        Value::Array(_) => Unexpected::Seq,
        Value::Object(_) => Unexpected::Map,
    }
}

struct Items(Enumerate<vec::IntoIter<Value>>);

impl<'de> SeqAccess<'de> for Items {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some((index, value)) = self.0.next() else { return Ok(None) };
        match seed.deserialize(Folded(value)) {
            Ok(read) => Ok(Some(read)),
            Err(error) => Err(error.under_index(index)),
        }
    }
}

struct Fields {
    rest: vec::IntoIter<(String, Value)>,
    key: String,
    value: Value,
}

impl Fields {
    fn of(fields: Vec<(String, Value)>) -> Self {
        Self { rest: fields.into_iter(), key: String::new(), value: Value::Null }
    }
}

impl<'de> MapAccess<'de> for Fields {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let Some(field) = self.rest.next() else { return Ok(None) };
        (self.key, self.value) = field;
        seed.deserialize(StrDeserializer::new(&self.key)).map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        match seed.deserialize(Folded(self.value.take())) {
            Err(error) => Err(error.under_key(&self.key)),
            read => read,
        }
    }
}
