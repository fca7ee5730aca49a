//! Reads JSON objects.

use std::fmt;

use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use serde_json::value::RawValue;

use crate::text::strip_byte_order_mark;

/// Deserializes a struct from a JSON object only, whereas serde also accepts an array of its fields. Nested structs are
/// not restricted to objects.
///
/// # Errors
/// Fails if `text` is not a JSON object or does not match `T`.
pub fn read_object<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T, serde_json::Error> {
    let text = strip_byte_order_mark(text).trim_ascii_start();
    if text.first() != Some(&b'{') {
        if !text.is_empty() {
            serde_json::from_slice::<IgnoredAny>(text)?;
        }
        return Err(serde_json::Error::custom("not an object"));
    }
    serde_json::from_slice(text)
}

/// Returns the named members of an object, unparsed. A map of all its members could take 15 times the size of the text.
///
/// The last of several members with one name counts, and a value that is not an object has no members.
#[must_use]
pub fn read_members<'a, const N: usize>(object: &'a RawValue, names: [&str; N]) -> [Option<&'a RawValue>; N] {
    serde_json::Deserializer::from_str(object.get()).deserialize_map(Members(names)).unwrap_or([None; N])
}

struct Members<'n, const N: usize>([&'n str; N]);

impl<'de, const N: usize> Visitor<'de> for Members<'_, N> {
    type Value = [Option<&'de RawValue>; N];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<Self::Value, A::Error> {
        let mut found = [None; N];
        while let Some((name, value)) = source.next_entry::<String, &'de RawValue>()? {
            if let Some(index) = self.0.iter().position(|wanted| *wanted == name) {
                found[index] = Some(value);
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize)]
    struct Sample {
        size: u8,
    }

    #[test]
    fn only_the_named_members_are_kept() {
        let read = |text| {
            read_members(serde_json::from_str(text).unwrap(), ["a", "b"]).map(|raw| raw.map(RawValue::get))
        };
        assert_eq!(read(r#"{"a":1,"c":2,"a":[3]}"#), [Some("[3]"), None]);
        assert_eq!(read("[1]"), [None, None]);
    }

    #[test]
    fn only_objects_are_accepted() {
        assert_eq!(read_object::<Sample>(b" {\"size\": 3}").unwrap().size, 3);
        for other in ["[3]", " [3]", "3", "null", ""] {
            assert_eq!(read_object::<Sample>(other.as_bytes()).unwrap_err().to_string(), "not an object");
        }
        assert!(read_object::<Sample>(b"[3").unwrap_err().is_eof());
    }
}
