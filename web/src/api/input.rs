//! Request bodies and query parameters. `deny_unknown_fields` closes a body's schema, against which the router checks it.

use axum::body::Bytes;
use framegate_adaptor_api::util::read_object;
use framegate_broker::{
    Arguments, BindTarget, BindingSpec, BrokerError, ErrorCase, ExchangeKind, ExchangeSpec, HeaderValue,
    Name, Overflow, QueueProperties, QueueSpec, TopicSpec,
};
use framegate_management::Error;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::{Query, name};

/// Reads a JSON body.
pub(super) fn body<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, Error> {
    read_object(bytes).map_err(|error| {
        // Tracking the path is slow, so only a failure does it.
        let tracked =
            serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_slice(bytes));
        let member = tracked.err().filter(|_| error.is_data()).map(|located| located.path().to_string());
        let mismatch = member.filter(|member| member != ".").zip(describe_mismatch(&error.to_string()));
        Error::bad_request(match mismatch {
            Some((member, mismatch)) => format!("invalid {member}: {mismatch}"),
            None => format!("body: {error}"),
        })
    })
}

/// Rewords serde's error for a wrong type or value in the terms of JSON.
fn describe_mismatch(error: &str) -> Option<String> {
    let text = error.strip_prefix("invalid type: ").or_else(|| error.strip_prefix("invalid value: "))?;
    let (actual, expected) = text.rsplit_once(" at line ")?.0.rsplit_once(", expected ")?;
    let actual = match actual {
        "sequence" => "an array",
        "map" => "an object",
        scalar => scalar.strip_prefix("floating point ").unwrap_or(scalar),
    };
    let integer = expected.strip_prefix("a nonzero ").unwrap_or(expected);
    let min = u8::from(integer != expected);
    let expected = match integer {
        "u8" => format!("an integer from {min} to {}", u8::MAX),
        "u16" => format!("an integer from {min} to {}", u16::MAX),
        "u32" => format!("an integer from {min} to {}", u32::MAX),
        "u64" => format!("an integer from {min} to {}", u64::MAX),
        "i32" => format!("an integer from {} to {}", i32::MIN, i32::MAX),
        "a sequence" => "an array".to_owned(),
        other if other == "a map" || other.starts_with("struct ") => "an object".to_owned(),
        other => other.to_owned(),
    };
    Some(format!("expected {expected}, but got {actual}"))
}

/// Parses a boolean parameter. An absent one is false, and one without a value is true.
pub(super) fn flag(query: &Query, key: &str) -> Result<bool, Error> {
    let Some(value) = query.get(key) else { return Ok(false) };
    match value.to_ascii_lowercase().as_str() {
        "false" | "0" => Ok(false),
        "" | "true" | "1" => Ok(true),
        _ => Err(Error::bad_request(format!("invalid {key} {value:?}: expected true or false"))),
    }
}

/// Parses an optional unsigned integer parameter.
pub(super) fn integer<T: std::str::FromStr>(query: &Query, key: &str) -> Result<Option<T>, Error> {
    let Some(value) = query.get(key) else { return Ok(None) };
    let invalid = |_| Error::bad_request(format!("invalid {key} {value:?}: expected a non-negative integer"));
    value.parse().map(Some).map_err(invalid)
}

/// Deserializes a member for which `null` differs from absence. It needs `#[serde(default)]`.
pub(super) fn nullable<'de, D, T>(deserializer: D) -> Result<Option<Option<T>>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    Option::deserialize(deserializer).map(Some)
}

pub(super) fn default_true() -> bool {
    true
}

/// A queue to declare.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewQueue"))]
#[serde(deny_unknown_fields)]
pub(super) struct QueueBody {
    name: String,
    #[serde(default = "default_true")]
    durable: bool,
    #[serde(default)]
    auto_delete: bool,
    /// Whether a message is delivered only after it is durable.
    #[serde(default)]
    deliver_durable: bool,
    /// It must exist. With `""`, `dead_letter_key` names a queue, which is created if it is missing.
    dead_letter_exchange: Option<String>,
    dead_letter_key: Option<String>,
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    max_priority: Option<u8>,
    message_ttl_ms: Option<u64>,
    expires_ms: Option<u64>,
    length_max: Option<u64>,
    bytes_max: Option<u64>,
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["drop-head", "reject-publish", "reject-publish-dlx"])))]
    overflow: Option<String>,
    #[serde(default)]
    single_active: bool,
    delivery_limit: Option<u32>,
}

impl QueueBody {
    pub(super) fn spec(self) -> Result<QueueSpec, Error> {
        let exchange = self.dead_letter_exchange.map(|text| Name::new(&text)).transpose()?;
        let key = self.dead_letter_key.map(|text| Name::new(&text)).transpose()?;
        let overflow = match &self.overflow {
            None => Overflow::DropHead,
            Some(policy) => Overflow::parse(policy).ok_or_else(|| {
                let policies = "drop-head, reject-publish, reject-publish-dlx";
                Error::bad_request(format!("invalid overflow {policy:?}: expected one of {policies}"))
            })?,
        };
        Ok(QueueSpec {
            name: name(&self.name)?,
            durable: self.durable,
            auto_delete: self.auto_delete,
            properties: QueueProperties {
                deliver_durable: self.deliver_durable,
                dead_letter_exchange: exchange,
                dead_letter_key: key,
                max_priority: self.max_priority,
                message_ttl_ms: self.message_ttl_ms,
                expires_ms: self.expires_ms,
                length_max: self.length_max,
                bytes_max: self.bytes_max,
                overflow,
                single_active: self.single_active,
                delivery_limit: self.delivery_limit,
                ..QueueProperties::default()
            },
            ..QueueSpec::default()
        })
    }
}

/// An exchange to declare.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewExchange"))]
#[serde(deny_unknown_fields)]
pub(super) struct ExchangeBody {
    name: String,
    kind: String,
    #[serde(default = "default_true")]
    durable: bool,
    #[serde(default)]
    auto_delete: bool,
    #[serde(default)]
    internal: bool,
    alternate: Option<String>,
    /// Kind-specific arguments: `hash-header`, `hash-property` or `x-delayed-type`.
    #[serde(default)]
    arguments: Map<String, Value>,
}

impl ExchangeBody {
    pub(super) fn spec(self) -> Result<ExchangeSpec, Error> {
        let arguments = arguments(self.arguments)?;
        let kind = ExchangeKind::declared(&self.kind, &arguments).map_err(|error| match error.case() {
            Some(ErrorCase::ExchangeType(value)) => Error::bad_request(format!(
                "invalid kind {value:?}: expected one of direct, fanout, topic, headers, x-consistent-hash, x-delayed-message"
            )),
            _ => error.into(),
        })?;
        let used = kind.arguments();
        if let Some((unused, _)) =
            arguments.iter().find(|(name, _)| used.iter().all(|(other, _)| other != name))
        {
            return Err(Error::bad_request(format!(
                "argument {unused:?} has no effect on an exchange of kind {}: expected hash-header or hash-property for \
                 x-consistent-hash, or x-delayed-type for x-delayed-message; the member alternate sets an alternate exchange",
                self.kind
            )));
        }
        Ok(ExchangeSpec {
            name: name(&self.name)?,
            kind,
            durable: self.durable,
            auto_delete: self.auto_delete,
            internal: self.internal,
            alternate: self.alternate.map(|text| name(&text)).transpose()?,
        })
    }
}

/// A binding to create or remove. Its target is either `queue` or `to_exchange`.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewBinding"))]
#[serde(deny_unknown_fields)]
pub(super) struct BindingBody {
    exchange: String,
    queue: Option<String>,
    to_exchange: Option<String>,
    #[serde(default)]
    key: String,
    #[serde(default)]
    arguments: Map<String, Value>,
}

impl BindingBody {
    pub(super) fn spec(self) -> Result<BindingSpec, Error> {
        let target = match (self.queue, self.to_exchange) {
            (Some(queue), None) => BindTarget::Queue(name(&queue)?),
            (None, Some(exchange)) => BindTarget::Exchange(name(&exchange)?),
            _ => return Err(Error::bad_request("expected either queue or to_exchange")),
        };
        let arguments = arguments(self.arguments)?;
        Ok(BindingSpec { exchange: name(&self.exchange)?, target, key: Name::new(&self.key)?, arguments })
    }
}

fn arguments(members: Map<String, Value>) -> Result<Arguments, Error> {
    members.into_iter().map(|(key, value)| argument(&key, value)).collect()
}

fn argument(key: &str, value: Value) -> Result<(Name, HeaderValue<'static>), Error> {
    let value = match value {
        Value::Null => HeaderValue::Null,
        Value::Bool(value) => HeaderValue::Bool(value),
        Value::String(value) => HeaderValue::Text(value.into()),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(value), _) => HeaderValue::Int(value),
            (None, Some(value)) => HeaderValue::Float(value),
            (None, None) => return Err(Error::bad_request(format!("arguments.{key} is out of range"))),
        },
        Value::Array(_) | Value::Object(_) => {
            return Err(Error::bad_request(format!(
                "arguments.{key} must be null, a boolean, a number or a string"
            )));
        }
    };
    Ok((name(key)?, value))
}

/// A topic to declare.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewTopic"))]
#[serde(deny_unknown_fields)]
pub(super) struct TopicBody {
    name: String,
    age_ms_max: Option<u64>,
    bytes_max: Option<u64>,
}

impl TopicBody {
    pub(super) fn spec(self) -> Result<TopicSpec, Error> {
        let name = Name::topic(&self.name).map_err(|error| match error {
            BrokerError::Invalid { what, value, .. } if self.name.contains(['*', '#']) => {
                let reason = "has a wildcard; declare each topic by its name, or set \
                              protocols.mqtt.history_topics to keep the history of matching MQTT topics";
                BrokerError::Invalid { what, value, reason }
            }
            other => other,
        })?;
        Ok(TopicSpec { name, age_ms_max: self.age_ms_max, bytes_max: self.bytes_max })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T: DeserializeOwned>(text: &'static str) -> Result<T, Error> {
        body(&Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn queues_are_durable_by_default() {
        let spec = read::<QueueBody>(r#"{"name":"q","dead_letter_exchange":""}"#)
            .and_then(QueueBody::spec)
            .expect("a spec");
        assert!(spec.durable && !spec.auto_delete && !spec.exclusive);
        assert_eq!(spec.properties.dead_letter_exchange.as_deref(), Some(""));
        assert_eq!(spec.properties.overflow, Overflow::DropHead);
        let spec =
            read::<QueueBody>(r#"{"name":"q","durable":false}"#).and_then(QueueBody::spec).expect("a spec");
        assert!(!spec.durable);
    }

    #[test]
    fn errors_name_the_invalid_member() {
        let error = read::<QueueBody>(r#"{"name":"q","durabel":true}"#).expect_err("refused").to_string();
        assert!(error.contains("unknown field `durabel`"), "{error}");
        assert_eq!(read::<QueueBody>(r#"["q"]"#).expect_err("refused").to_string(), "body: not an object");
        let error =
            read::<QueueBody>(r#"{"name":""}"#).and_then(QueueBody::spec).expect_err("refused").to_string();
        assert!(error.contains("is empty"), "{error}");
        let error = read::<TopicBody>(r#"{"name":"a.*"}"#)
            .and_then(TopicBody::spec)
            .expect_err("refused")
            .to_string();
        assert!(error.contains("has a wildcard"), "{error}");
        let error = read::<ExchangeBody>(r#"{"name":"x","kind":"ring"}"#)
            .and_then(ExchangeBody::spec)
            .expect_err("refused");
        assert_eq!(
            error.to_string(),
            "invalid kind \"ring\": expected one of direct, fanout, topic, headers, x-consistent-hash, x-delayed-message"
        );
        let delayed = r#"{"name":"x","kind":"x-delayed-message","arguments":{"x-delayed-type":"topic"}}"#;
        let spec = read::<ExchangeBody>(delayed).and_then(ExchangeBody::spec).expect("a spec");
        assert_eq!(spec.kind, ExchangeKind::Delayed(Box::new(ExchangeKind::Topic)));
    }

    #[test]
    fn a_binding_has_one_target_and_typed_arguments() {
        let text = r#"{"exchange":"x","queue":"q","key":"a.#","arguments":{"x-match":"any","n":3,"f":1.5,"b":true,"z":null}}"#;
        let spec = read::<BindingBody>(text).and_then(BindingBody::spec).expect("a spec");
        assert_eq!(spec.target, BindTarget::Queue(Name::from_static("q")));
        let values: Vec<_> = spec.arguments.iter().map(|(_, value)| value.clone()).collect();
        assert_eq!(values[0], HeaderValue::Text("any".into()));
        assert_eq!(
            values[1..],
            [HeaderValue::Int(3), HeaderValue::Float(1.5), HeaderValue::Bool(true), HeaderValue::Null]
        );
        for text in [r#"{"exchange":"x"}"#, r#"{"exchange":"x","queue":"q","to_exchange":"y"}"#] {
            let error = read::<BindingBody>(text).and_then(BindingBody::spec).expect_err("refused");
            assert_eq!(error.to_string(), "expected either queue or to_exchange");
        }
        let nested = r#"{"exchange":"x","queue":"q","arguments":{"a":[1]}}"#;
        assert!(read::<BindingBody>(nested).and_then(BindingBody::spec).is_err());
    }
}
