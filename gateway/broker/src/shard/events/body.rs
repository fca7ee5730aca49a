//! Writes the JSON body of a broker event, one field at a time.

use serde::Serialize;

/// A JSON object under construction. Each kind of event adds its own fields to those that all events have.
pub(crate) struct EventBody {
    json: Vec<u8>,
}

impl EventBody {
    pub(super) fn new() -> Self {
        Self { json: vec![b'{'] }
    }

    pub(crate) fn field(&mut self, name: &str, value: impl Serialize) -> &mut Self {
        self.begin_field(name);
        self.write(&value);
        self
    }

    /// Adds a nested object, keeping the order of its entries.
    pub(super) fn object(&mut self, name: &str, entries: &[(String, String)]) -> &mut Self {
        let mut object = Self::new();
        for (key, value) in entries {
            object.field(key, value);
        }
        self.begin_field(name);
        self.json.extend_from_slice(object.finish().as_bytes());
        self
    }

    fn begin_field(&mut self, name: &str) {
        if self.json.len() > 1 {
            self.json.push(b',');
        }
        self.write(&name);
        self.json.push(b':');
    }

    fn write(&mut self, value: &impl Serialize) {
        serde_json::to_writer(&mut self.json, value).expect("fields are strings, numbers or lists of them");
    }

    pub(super) fn finish(mut self) -> String {
        self.json.push(b'}');
        String::from_utf8(self.json).expect("JSON is UTF-8")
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
            r#"{"na\"me":"a\\b\u0001\n€","none":null,"n":7,"f":true,"#,
            r#""list":["a","\""],"map":{"k":"v","l":"w"}}"#
        );
        assert_eq!(body.finish(), expected);
        assert_eq!(EventBody::new().finish(), "{}");
    }
}
