//! A named JSON Schema, and the topics and queues that it applies to.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use framegate_frame::Frame;
use serde_json::{Value, json};

use crate::limits::{
    SCHEMA_BYTES_MAX, SCHEMA_DEPTH_MAX, SCHEMA_PAYLOAD_BYTES_MAX, SCHEMA_TYPE_BYTES_MAX, SCHEMA_TYPES_MAX,
};
use crate::types::name::Name;
use crate::types::policy::{PolicyError, invalid};

const STORED_VERSION: u64 = 1;
/// The version of a schema with `types`. Release 0.1.4 refuses it, instead of applying it to every type.
const STORED_VERSION_WITH_TYPES: u64 = 2;
/// The members of a schema's JSON. The last two are ignored, so that an exported schema can be passed as it is.
const MEMBERS: [&str; 8] =
    ["pattern", "schema", "types", "apply_to", "mode", "check_formats", "name", "vhost"];
/// The length at which the pointer and the reason of a violation are cut.
const VIOLATION_CHARS_MAX: usize = 200;

/// A compiled JSON Schema.
pub type Validator = Box<dyn Fn(&Value) -> Result<(), Violation> + Send + Sync>;

/// The implementation of JSON Schema. A higher crate provides it, so that the broker compiles in parallel with it.
#[derive(Clone, Copy)]
pub struct SchemaCompiler {
    /// Compiles a schema, or says what is wrong with it. Adds `$schema` to one that is valid only in an older draft.
    pub compile: fn(document: &mut Value, check_formats: bool) -> Result<Validator, String>,
    /// Returns a payload as JSON, or says why it cannot be read.
    pub read: fn(&Frame) -> Result<Value, String>,
    /// Returns the event types that a message's consumers may see.
    pub event_types: fn(&Frame) -> Vec<String>,
}

/// Where and why a payload does not match a schema.
#[derive(Debug, Clone)]
pub struct Violation {
    pub(crate) pointer: String,
    pub(crate) reason: String,
}

impl Violation {
    /// Both texts can contain a client's property names, so they are shortened and lose their control characters.
    #[must_use]
    pub fn new(pointer: &str, reason: &str) -> Self {
        let clean = |text: &str| -> String {
            text.chars().filter(|c| !c.is_control()).take(VIOLATION_CHARS_MAX).collect()
        };
        Self { pointer: clean(pointer), reason: clean(reason) }
    }
}

/// The outcomes of all schema checks of a broker.
#[derive(Debug, Default)]
pub struct SchemaCounters {
    /// Checks of one payload against one schema.
    pub checked: AtomicU64,
    /// Violations of enforced schemas.
    pub refused: AtomicU64,
    /// Violations of the other schemas.
    pub warned: AtomicU64,
}

/// A compiled JSON Schema for the topics and queues whose names match a pattern. Cheap to clone.
#[derive(Clone)]
pub struct Schema(Arc<Fields>);

struct Fields {
    name: Name,
    pattern: Name,
    types: Vec<String>,
    apply_to: &'static str,
    mode: &'static str,
    check_formats: bool,
    document: Value,
    compiler: SchemaCompiler,
    validator: Validator,
    checked: AtomicU64,
    invalid: AtomicU64,
}

impl Schema {
    /// Compiles an object with `pattern`, `schema` and, optionally, `types`, `apply_to` (`all`, `topics` or `queues`),
    /// `mode` (`enforce` or `warn`) and `check_formats` (`true` by default).
    ///
    /// # Errors
    /// `Invalid` for a bad name or member, and for a schema that exceeds a limit or refers to another document.
    pub fn from_json(name: &str, body: &Value, compiler: SchemaCompiler) -> Result<Self, PolicyError> {
        let members =
            body.as_object().ok_or_else(|| invalid("body", body, "an object with pattern and schema"))?;
        if let Some(unknown) = members.keys().find(|member| !MEMBERS.contains(&member.as_str())) {
            return Err(invalid(
                "field",
                &unknown.as_str().into(),
                "pattern, schema, types, apply_to, mode or check_formats",
            ));
        }
        let document = &body["schema"];
        if is_deeper_than(document, SCHEMA_DEPTH_MAX) || document.to_string().len() > SCHEMA_BYTES_MAX {
            let expected = format!("at most {SCHEMA_BYTES_MAX} bytes and {SCHEMA_DEPTH_MAX} levels of JSON");
            return Err(invalid("schema", document, &expected));
        }
        check_types(&body["types"])?;
        Self::compile(name, body, compiler)
    }

    /// Parses the result of [`to_stored`](Self::to_stored).
    pub(crate) fn from_stored(
        name: &str,
        stored: &Value,
        compiler: SchemaCompiler,
    ) -> Result<Self, PolicyError> {
        if stored["version"] != STORED_VERSION && stored["version"] != STORED_VERSION_WITH_TYPES {
            let expected = format!("{STORED_VERSION} or {STORED_VERSION_WITH_TYPES}");
            return Err(invalid("schema version", &stored["version"], &expected));
        }
        Self::compile(name, stored, compiler)
    }

    fn compile(name: &str, body: &Value, compiler: SchemaCompiler) -> Result<Self, PolicyError> {
        let name = Name::declared(name).map_err(|error| PolicyError::Invalid(format!("schema {error}")))?;
        let pattern = body["pattern"].as_str().and_then(parse_pattern).ok_or_else(|| {
            invalid("pattern", &body["pattern"], "a name, or a topic pattern such as orders.* or orders.#")
        })?;
        let apply_to = choice(body, "apply_to", &["all", "topics", "queues"])?;
        let mode = choice(body, "mode", &["enforce", "warn"])?;
        let check_formats = match &body["check_formats"] {
            Value::Null => true,
            Value::Bool(given) => *given,
            other => return Err(invalid("check_formats", other, "true or false")),
        };
        let types = body["types"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let mut document = body["schema"].clone();
        let validator = (compiler.compile)(&mut document, check_formats)
            .map_err(|reason| PolicyError::Invalid(format!("invalid schema: {reason:.400}")))?;
        Ok(Self(Arc::new(Fields {
            name,
            pattern,
            types: types.map(str::to_owned).collect(),
            apply_to,
            mode,
            check_formats,
            document,
            compiler,
            validator,
            checked: AtomicU64::new(0),
            invalid: AtomicU64::new(0),
        })))
    }

    /// Returns an object with `name`, `pattern`, `apply_to`, `mode` and `schema`. It has `check_formats` only if
    /// that is `false`, and `types` only if there are any.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let mut members = json!({
            "name": self.name().as_str(),
            "pattern": self.pattern(),
            "apply_to": self.0.apply_to,
            "mode": self.0.mode,
            "schema": self.document(),
        });
        if !self.0.check_formats {
            members["check_formats"] = false.into();
        }
        if !self.0.types.is_empty() {
            members["types"] = self.types().into();
        }
        members
    }

    /// [`from_stored`](Self::from_stored) ignores unknown members, so one that must not be ignored needs a new version.
    pub(crate) fn to_stored(&self) -> Value {
        let mut stored = self.to_json();
        stored["version"] =
            if self.0.types.is_empty() { STORED_VERSION } else { STORED_VERSION_WITH_TYPES }.into();
        stored
    }

    /// Returns the name, which is unique in the vhost.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.0.name
    }

    /// Returns the pattern of names, in which `*` stands for one word and `#` for any number of words.
    #[must_use]
    pub fn pattern(&self) -> &str {
        &self.0.pattern
    }

    /// Returns the event types to which the schema is restricted. Without any, it applies to every message.
    #[must_use]
    pub fn types(&self) -> &[String] {
        &self.0.types
    }

    /// Returns the JSON Schema as it was given, with `$schema` added if it is valid only in an older draft.
    #[must_use]
    pub fn document(&self) -> &Value {
        &self.0.document
    }

    /// Returns whether the schema applies to the topics and streams that match its pattern.
    #[must_use]
    pub fn applies_to_topics(&self) -> bool {
        self.0.apply_to != "queues"
    }

    /// Returns whether the schema applies to the queues and job queues that match its pattern.
    #[must_use]
    pub fn applies_to_queues(&self) -> bool {
        self.0.apply_to != "topics"
    }

    /// Returns whether an invalid message is refused. Otherwise, it is only counted and logged.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        self.0.mode == "enforce"
    }

    /// Returns the number of messages that were checked since the schema was stored or the broker started.
    #[must_use]
    pub fn checked(&self) -> u64 {
        self.0.checked.load(Ordering::Relaxed)
    }

    /// Returns how many of the [checked](Self::checked) messages were invalid.
    #[must_use]
    pub fn invalid(&self) -> u64 {
        self.0.invalid.load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, is_valid: bool) {
        self.0.checked.fetch_add(1, Ordering::Relaxed);
        if !is_valid {
            self.0.invalid.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns `None` if the schema does not apply to the message's type.
    pub(crate) fn validate(&self, payload: &mut Payload<'_>) -> Option<Result<(), Violation>> {
        let frame = payload.frame;
        if !self.0.types.is_empty() {
            let types = payload.types.get_or_insert_with(|| (self.0.compiler.event_types)(frame));
            types.iter().find(|name| self.0.types.contains(name))?;
        }
        Some(match payload.parsed.get_or_insert_with(|| parse_payload(self.0.compiler, frame)) {
            Ok(value) => (self.0.validator)(value),
            Err(reason) => Err(Violation::new("", reason)),
        })
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schema").field(self.name()).finish()
    }
}

/// A message's payload, which is parsed at most once, however many schemas apply to it.
pub(crate) struct Payload<'a> {
    frame: &'a Frame,
    types: Option<Vec<String>>,
    parsed: Option<Result<Value, String>>,
}

impl<'a> Payload<'a> {
    pub(crate) fn new(frame: &'a Frame) -> Self {
        Self { frame, types: None, parsed: None }
    }
}

fn parse_payload(compiler: SchemaCompiler, frame: &Frame) -> Result<Value, String> {
    if frame.data().len() > SCHEMA_PAYLOAD_BYTES_MAX {
        return Err(format!("value is larger than {SCHEMA_PAYLOAD_BYTES_MAX} bytes"));
    }
    let value = (compiler.read)(frame)?;
    if is_deeper_than(&value, SCHEMA_DEPTH_MAX) {
        return Err(format!("value has more than {SCHEMA_DEPTH_MAX} levels"));
    }
    Ok(value)
}

fn is_deeper_than(value: &Value, levels: usize) -> bool {
    match value {
        Value::Array(items) => levels == 0 || items.iter().any(|item| is_deeper_than(item, levels - 1)),
        Value::Object(members) => {
            levels == 0 || members.values().any(|item| is_deeper_than(item, levels - 1))
        }
        _ => false,
    }
}

/// Refuses regular expressions, as in policies, and globs such as `orders*`. They would silently match nothing.
fn parse_pattern(text: &str) -> Option<Name> {
    let is_regex = text.starts_with('^') || text.starts_with(".*") || text.contains('\\');
    let is_glob = text.split('.').any(|word| word.len() > 1 && word.contains(['*', '#']));
    if text.is_empty() || is_regex || is_glob { None } else { Name::new(text).ok() }
}

/// Refuses wildcards, which would silently match nothing.
fn check_types(types: &Value) -> Result<(), PolicyError> {
    let list = match types {
        Value::Null => return Ok(()),
        Value::Array(list) if list.len() <= SCHEMA_TYPES_MAX => list,
        _ => {
            return Err(invalid(
                "types",
                types,
                &format!("an array of at most {SCHEMA_TYPES_MAX} event types"),
            ));
        }
    };
    let is_type = |text: &str| {
        (1..=SCHEMA_TYPE_BYTES_MAX).contains(&text.len())
            && !text.contains(char::is_control)
            && !text.ends_with(['*', '#'])
    };
    list.iter().find(|item| !item.as_str().is_some_and(is_type)).map_or(Ok(()), |item| {
        let expected =
            format!("an exact type such as order.created, of at most {SCHEMA_TYPE_BYTES_MAX} bytes");
        Err(invalid("event type", item, &expected))
    })
}

/// Reads a member that has one of a few values. The first is the default.
fn choice(body: &Value, member: &str, values: &[&'static str]) -> Result<&'static str, PolicyError> {
    let given = &body[member];
    let found = values.iter().copied().find(|value| given.is_null() || given.as_str() == Some(*value));
    found.ok_or_else(|| invalid(member, given, &format!("one of {}", values.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPILER: SchemaCompiler = SchemaCompiler {
        compile: |_, _| Ok(Box::new(|_: &Value| Ok(()))),
        read: |_| Ok(Value::Null),
        event_types: |_| Vec::new(),
    };

    #[test]
    fn schema_formats_1_and_2_load_and_a_later_one_is_refused() {
        let fixture = include_str!("../../../../tests/compat/formats/schema.json");
        let mut stored: Value = serde_json::from_str(fixture).unwrap();
        let schema = Schema::from_stored("order", &stored, COMPILER).unwrap();
        assert!(schema.applies_to_topics() && !schema.applies_to_queues() && !schema.is_enforced());
        assert_eq!(schema.to_stored(), stored);
        let fixture = include_str!("../../../../tests/compat/formats/schema-types.json");
        stored = serde_json::from_str(fixture).unwrap();
        let schema = Schema::from_stored("order", &stored, COMPILER).unwrap();
        assert_eq!(schema.types(), ["order.created"]);
        assert_eq!(schema.to_stored(), stored);
        stored["version"] = 3.into();
        assert!(Schema::from_stored("order", &stored, COMPILER).is_err());
    }
}
