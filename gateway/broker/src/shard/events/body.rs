//! Writes the JSON body of a broker event, one field at a time.
//!
//! This crate does not depend on `serde_json`, because its `PartialEq` impls for integers would break type
//! inference, as in `assert_eq!(numbers, [])`, in existing programs that link only the broker.

use std::fmt::Write as _;

/// A JSON object under construction.
pub(crate) struct EventBody {
    json: String,
}

impl EventBody {
    pub(super) fn new() -> Self {
        Self { json: "{".to_owned() }
    }

    pub(crate) fn field(&mut self, name: &str, value: impl ToJson) -> &mut Self {
        value.write_json(self.begin_field(name));
        self
    }

    /// Adds a nested object, keeping the order of its entries.
    pub(super) fn object(&mut self, name: &str, entries: &[(String, String)]) -> &mut Self {
        let mut object = Self::new();
        for (key, value) in entries {
            object.field(key, value.as_str());
        }
        self.begin_field(name).push_str(&object.finish());
        self
    }

    fn begin_field(&mut self, name: &str) -> &mut String {
        if self.json.len() > 1 {
            self.json.push(',');
        }
        name.write_json(&mut self.json);
        self.json.push(':');
        &mut self.json
    }

    pub(super) fn finish(self) -> String {
        self.json + "}"
    }
}

/// A value that can be a field of an event.
pub(crate) trait ToJson {
    fn write_json(&self, out: &mut String);
}

macro_rules! to_json_via_display {
    ($($type:ty),*) => {$(
        impl ToJson for $type {
            fn write_json(&self, out: &mut String) {
                let _ = write!(out, "{self}");
            }
        }
    )*};
}

to_json_via_display!(bool, i32, u16, u32, u64, usize);

impl ToJson for str {
    fn write_json(&self, out: &mut String) {
        out.push('"');
        for character in self.chars() {
            match character {
                '"' | '\\' => out.extend(['\\', character]),
                ..' ' => drop(write!(out, "\\u{:04x}", u32::from(character))),
                _ => out.push(character),
            }
        }
        out.push('"');
    }
}

impl ToJson for String {
    fn write_json(&self, out: &mut String) {
        self.as_str().write_json(out);
    }
}

impl<T: ToJson + ?Sized> ToJson for &T {
    fn write_json(&self, out: &mut String) {
        T::write_json(self, out);
    }
}

impl<T: ToJson> ToJson for Option<T> {
    fn write_json(&self, out: &mut String) {
        match self {
            Some(value) => value.write_json(out),
            None => out.push_str("null"),
        }
    }
}

impl<T: ToJson> ToJson for Vec<T> {
    fn write_json(&self, out: &mut String) {
        out.push('[');
        for (index, value) in self.iter().enumerate() {
            if index > 0 {
                out.push(',');
            }
            value.write_json(out);
        }
        out.push(']');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_names_and_values() {
        let mut body = EventBody::new();
        body.field("na\"me", "a\\b\u{1}\n€")
            .field("none", None::<&str>)
            .field("n", 7)
            .field("f", true)
            .field("list", vec!["a", "\""])
            .object("map", &[("k".into(), "v".into()), ("l".into(), "w".into())]);
        let expected = concat!(
            r#"{"na\"me":"a\\b\u0001\u000a€","none":null,"n":7,"f":true,"#,
            r#""list":["a","\""],"map":{"k":"v","l":"w"}}"#
        );
        assert_eq!(body.finish(), expected);
        assert_eq!(EventBody::new().finish(), "{}");
    }
}
