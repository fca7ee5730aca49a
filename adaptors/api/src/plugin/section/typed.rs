//! Deserializes a configuration section into a struct, with the error messages of [`read_section`].

use std::fmt::Display;
use std::time::Duration;

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Error, Map, Value};

use super::read_section;

/// Deserializes the section of the protocol `name` into a struct. `Null` is an empty section.
///
/// # Errors
/// Names the key and its value. If the error of a field already starts with its key, nothing is added, so that
/// a secret can stay out of it.
pub fn parse_section<T: DeserializeOwned>(name: &str, section: &Value) -> Result<T, String> {
    T::deserialize(Section { name, section }).map_err(|error| error.to_string())
}

/// Deserializes a field with `convert`.
///
/// # Errors
/// Says that the value must be `allowed` if `convert` returns `None`.
pub fn read_value<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    allowed: impl Display,
    convert: impl FnOnce(&Value) -> Option<T>,
) -> Result<T, D::Error> {
    let value = Value::deserialize(deserializer)?;
    convert(&value).ok_or_else(|| D::Error::custom(format_args!("must be {allowed}")))
}

/// Deserializes a boolean field.
///
/// # Errors
/// Names the two allowed values.
pub fn read_flag<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    read_value(deserializer, "true or false", Value::as_bool)
}

/// An integer in `MIN..=MAX`. A field selects its unit with an attribute such as
/// `#[serde(deserialize_with = "Bounded::<1, 3600>::seconds")]`. Errors name the range.
#[derive(Debug)]
pub struct Bounded<const MIN: u64, const MAX: u64>;

impl<const MIN: u64, const MAX: u64> Bounded<MIN, MAX> {
    /// Deserializes an integer of any type that holds the range.
    pub fn integer<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
        read_integer(deserializer, MIN, MAX)
    }

    /// Deserializes a number of milliseconds.
    pub fn millis<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        Self::integer(deserializer).map(Duration::from_millis)
    }

    /// Deserializes a number of seconds.
    pub fn seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        Self::integer(deserializer).map(Duration::from_secs)
    }
}

/// Takes the range as arguments, so that it is not compiled again for each range.
fn read_integer<'de, D: Deserializer<'de>, T: TryFrom<u64>>(
    deserializer: D,
    min: u64,
    max: u64,
) -> Result<T, D::Error> {
    read_value(deserializer, format_args!("{min} to {max}"), |value| {
        let number = value.as_u64().filter(|number| (min..=max).contains(number))?;
        T::try_from(number).ok()
    })
}

struct Section<'a> {
    name: &'a str,
    section: &'a Value,
}

impl<'de> Deserializer<'de> for Section<'de> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        keys: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        read_section(self.name, keys, self.section, |_| Ok(())).map_err(Error::custom)?;
        visitor.visit_map(Members { rest: self.section.as_object().map(Map::iter), current: None })
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.section.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// Visits the members of a section, and adds the key and the value to each error.
struct Members<'a> {
    rest: Option<serde_json::map::Iter<'a>>,
    current: Option<(&'a String, &'a Value)>,
}

impl<'de> MapAccess<'de> for Members<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.current = self.rest.as_mut().and_then(Iterator::next);
        self.current.map(|(key, _)| seed.deserialize(StrDeserializer::<Error>::new(key))).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let (key, value) = self.current.ok_or_else(|| Error::custom("a value has no key"))?;
        seed.deserialize(value).map_err(|error| with_setting(key, value, error))
    }
}

fn with_setting(key: &str, value: &Value, error: Error) -> Error {
    if error.to_string().starts_with(key) {
        return error;
    }
    Error::custom(format_args!("{key} = {value}: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Settings {
        #[serde(deserialize_with = "Bounded::<1, 9>::integer")]
        size: u8,
        #[serde(rename = "wait_ms", deserialize_with = "Bounded::<0, 100>::millis")]
        wait: Duration,
        #[serde(deserialize_with = "read_flag")]
        strict: bool,
    }

    #[test]
    fn settings_are_typed_and_errors_name_the_key_value_and_range() {
        let parse = |section: Value| parse_section::<Settings>("toy", &section);
        assert_eq!(parse(Value::Null), Ok(Settings::default()));
        assert_eq!(
            parse(json!({"size": 9, "wait_ms": 100})),
            Ok(Settings { size: 9, wait: Duration::from_millis(100), strict: false })
        );
        for (section, error) in [
            (json!({"size": 0}), "size = 0: must be 1 to 9"),
            (json!({"size": 10}), "size = 10: must be 1 to 9"),
            (json!({"size": "1"}), "size = \"1\": must be 1 to 9"),
            (json!({"size": null}), "size = null: must be 1 to 9"),
            (json!({"strict": true, "wait_ms": 1.5}), "wait_ms = 1.5: must be 0 to 100"),
            (json!({"strict": 1}), "strict = 1: must be true or false"),
            (json!({"wait": 1}), "wait: unknown key; toy has size, wait_ms, strict"),
            (json!([1]), "toy = [1]: must be a section with keys"),
        ] {
            assert_eq!(parse(section), Err(error.to_owned()));
        }
    }
}
