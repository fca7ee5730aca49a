//! Reads the members of a JSON object, as leniently as RabbitMQ does. `null` counts as absent.

use framegate_adaptor_api::internal::strip_byte_order_mark;
use framegate_broker::Name;
use serde_json::{Map, Value};

/// Values in error messages are cut to this length.
const VALUE_CHARS_MAX: usize = 80;

/// Parses a request body that holds an object. An empty body is an empty object.
pub(super) fn parse_object(body: &[u8]) -> Result<Value, String> {
    let body = strip_byte_order_mark(body);
    if body.trim_ascii().is_empty() {
        return Ok(Value::Object(Map::new()));
    }
    match serde_json::from_slice(body) {
        Ok(object @ Value::Object(_)) => Ok(object),
        Ok(_) => Err("invalid body: expected a JSON object".to_owned()),
        Err(error) => Err(format!("invalid JSON: {error}")),
    }
}

/// A JSON object. Errors name the member, its value and what was expected.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fields<'a>(pub(super) &'a Value);

impl<'a> Fields<'a> {
    pub(super) fn get(self, key: &str) -> Option<&'a Value> {
        self.0.get(key).filter(|value| !value.is_null())
    }

    fn read<T>(
        self,
        key: &str,
        expected: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let Some(value) = self.get(key) else { return Ok(None) };
        convert(value).map(Some).ok_or_else(|| {
            let shown: String = value.to_string().chars().take(VALUE_CHARS_MAX).collect();
            format!("invalid {key} {shown}: expected {expected}")
        })
    }

    pub(super) fn text(self, key: &str) -> Result<Option<&'a str>, String> {
        self.read(key, "a string", Value::as_str)
    }

    /// Like `text`, but the error does not quote the value.
    pub(super) fn secret(self, key: &str) -> Result<Option<&'a str>, String> {
        self.text(key).map_err(|_| format!("invalid {key}: expected a string"))
    }

    pub(super) fn required_text(self, key: &str) -> Result<&'a str, String> {
        self.text(key)?.ok_or_else(|| format!("missing {key}: expected a string"))
    }

    /// Reads a name or a routing key, which is empty if absent.
    pub(super) fn name(self, key: &str) -> Result<Name, String> {
        let name = self.read(key, "a string of at most 255 bytes", |value| Name::new(value.as_str()?).ok());
        Ok(name?.unwrap_or_default())
    }

    /// Reads a boolean. rabbitmqadmin sends booleans and numbers as strings.
    pub(super) fn flag(self, key: &str) -> Result<Option<bool>, String> {
        self.read(key, "true or false", |value| value.as_bool().or_else(|| value.as_str()?.parse().ok()))
    }

    pub(super) fn integer<T: TryFrom<i64>>(self, key: &str, expected: &str) -> Result<Option<T>, String> {
        self.read(key, expected, |value| integer(value)?.try_into().ok())
    }

    /// Reads a limit. A negative number lifts it, which gives `Some(None)`.
    pub(super) fn limit(self, key: &str) -> Result<Option<Option<u32>>, String> {
        self.read(key, "an integer up to 4294967295, or -1 for no limit", |value| match integer(value)? {
            ..0 => Some(None),
            max => u32::try_from(max).ok().map(Some),
        })
    }

    /// Reads a nested object. RabbitMQ writes an empty one as `[]`.
    pub(super) fn object(self, key: &str) -> Result<Self, String> {
        let is_object = |value: &Value| value.is_object() || value.as_array().is_some_and(Vec::is_empty);
        let object = self.read(key, "an object", |value| is_object(value).then_some(value))?;
        Ok(Self(object.unwrap_or(&Value::Null)))
    }

    /// Reads an array of strings, or one string of comma-separated tags.
    pub(super) fn tags(self, key: &str) -> Result<Option<Vec<String>>, String> {
        self.read(key, "a string or an array of strings", |value| {
            let tags: Vec<&str> = match value {
                Value::String(text) => text.split(',').collect(),
                other => other.as_array()?.iter().map(Value::as_str).collect::<Option<_>>()?,
            };
            Some(tags.into_iter().map(str::trim).filter(|tag| !tag.is_empty()).map(str::to_owned).collect())
        })
    }

    pub(super) fn members(self) -> impl Iterator<Item = (&'a str, &'a Value)> {
        self.0.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
    }
}

fn integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}
