//! Gives the broker its implementation of JSON Schema.

pub(crate) mod keywords;
mod unions;

use framegate_adaptor_api::internal::{is_structured, strip_byte_order_mark};
use framegate_adaptor_api::metadata::DEFAULT_TYPE;
use framegate_adaptor_api::msgpack::{self, Raw};
use framegate_adaptor_api::payload::MediaClass;
use framegate_adaptor_api::util::json_tree_bytes;
use framegate_broker::limits::{
    SCHEMA_BACKTRACKS_MAX, SCHEMA_DEPTH_MAX, SCHEMA_PAYLOAD_BYTES_MAX, SCHEMA_TREE_BYTES_MAX,
};
use framegate_broker::schema::{SchemaCompiler, Validator, Violation};
use framegate_frame::Frame;
use framegate_frame::names::{DATACONTENTTYPE, SPECVERSION, TYPE};
use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, ValidationError};
use serde::Deserialize;
use serde_json::Value;

/// One byte of MessagePack takes up to six as JSON.
const CONVERTED_BYTES_MAX: usize = 6 * SCHEMA_PAYLOAD_BYTES_MAX;
/// The largest payload whose violation of a backtracking schema is located. After a match reaches the backtracking
/// limit, `jsonschema` collects all of the payload's errors up to 64 times.
const EXPLAINED_BYTES_MAX: usize = 4096;
/// The drafts that are tried, in this order, for a schema without `$schema` that is not valid in draft 2020-12.
const OLDER_DRAFTS: [&str; 3] = [
    "http://json-schema.org/draft-07/schema#",
    "https://json-schema.org/draft/2019-09/schema",
    "http://json-schema.org/draft-04/schema#",
];
const NO_ALTERNATIVE: &str = "value does not match the alternatives that the schema allows";

/// Compiles JSON Schemas, and reads the payloads that they check.
pub const SCHEMA_COMPILER: SchemaCompiler = SchemaCompiler { compile, read, event_types };

/// Generators such as TypeBox write an older draft without naming it. The draft that fits is written into the document,
/// so that every reader of the stored schema interprets it in the same way.
fn compile(document: &mut Value, check_formats: bool) -> Result<Validator, String> {
    let outcome = build(document, check_formats);
    if outcome.is_err() && document.is_object() && document.get("$schema").is_none() {
        for draft in OLDER_DRAFTS {
            let mut older = document.clone();
            older["$schema"] = draft.into();
            if !keywords::needs_newer_draft(&older)
                && let Ok(validator) = build(&older, check_formats)
            {
                *document = older;
                return Ok(validator);
            }
        }
    }
    outcome
}

/// References to other documents are refused. Clients choose the text that patterns search, so the backtracking engine
/// serves only the schemas that the linear one cannot compile.
fn build(document: &Value, check_formats: bool) -> Result<Validator, String> {
    let mut options = jsonschema::options()
        .offline()
        .with_pattern_options(PatternOptions::regex())
        .should_validate_formats(true);
    let mut built = options.build(document);
    let may_backtrack = built.is_err();
    if may_backtrack {
        options = options
            .with_pattern_options(PatternOptions::fancy_regex().backtrack_limit(SCHEMA_BACKTRACKS_MAX));
        built = options.build(document);
    }
    // The option also covers the formats in the schema itself, such as that of `$id`. Those are always checked first,
    // because `check_formats` concerns only payloads.
    if !check_formats && built.is_ok() {
        options = options.should_validate_formats(false);
        built = options.build(document);
    }
    let validator = built.map_err(|error| describe_schema_error(&error))?;
    let mut simplified = document.clone();
    unions::simplify(&mut simplified, document);
    // This fails if a reference points into an alternative. Violations then have the pointer of the whole payload.
    let locator = options.build(&simplified).ok();
    Ok(Box::new(move |payload: &Value| {
        if validator.is_valid(payload) {
            return Ok(());
        }
        if may_backtrack && payload.to_string().len() > EXPLAINED_BYTES_MAX {
            return Err(Violation::new("", "value is not valid, and too large to locate the error"));
        }
        let error = locator.as_ref().and_then(|locator| locator.validate(payload).err());
        Err(error.map_or_else(|| Violation::new("", "value is not valid"), |error| describe(&error)))
    }))
}

fn describe_schema_error(error: &ValidationError<'_>) -> String {
    match error.instance_path().as_str() {
        "" => error.to_string(),
        pointer => format!("at '{pointer}': {error}"),
    }
}

fn describe(error: &ValidationError<'_>) -> Violation {
    let pointer = error.instance_path().as_str();
    if error.schema_path().as_str().ends_with("/else") {
        Violation::new(pointer, NO_ALTERNATIVE)
    } else if matches!(error.kind(), ValidationErrorKind::Format { .. }) {
        let reason = format!("{}; to accept it, set the schema's check_formats to false", error.masked());
        Violation::new(pointer, &reason)
    } else {
        Violation::new(pointer, &error.masked().to_string())
    }
}

/// Returns the payload as a consumer of JSON sees it. Many clients send no content type, so none is required.
fn read(frame: &Frame) -> Result<Value, String> {
    let media_type = frame.attr(DATACONTENTTYPE).unwrap_or_default();
    let data = frame.data();
    if MediaClass::of(media_type) == MediaClass::MessagePack {
        let text = Raw::parse(data).and_then(|raw| msgpack::to_json_lossy(raw, CONVERTED_BYTES_MAX));
        return parse(text.ok_or_else(not_json)?.as_bytes());
    }
    let mut value = parse(strip_byte_order_mark(data))?;
    // Of a structured CloudEvent in another protocol's message, the data counts, as it does over HTTP.
    let is_event = is_structured(frame) && value.get(SPECVERSION).is_some();
    if is_event { value.get_mut("data").map(Value::take).ok_or_else(not_json) } else { Ok(value) }
}

/// A structured CloudEvent in another protocol's message has two types. Consumers see the message's own if they do not
/// unwrap the event, or if the event is invalid.
fn event_types(frame: &Frame) -> Vec<String> {
    #[derive(Deserialize)]
    struct Event {
        r#type: String,
    }

    let mut types = vec![frame.attr(TYPE).unwrap_or(DEFAULT_TYPE).to_owned()];
    if is_structured(frame) {
        let event = serde_json::from_slice::<Event>(strip_byte_order_mark(frame.data()));
        types.extend(event.ok().map(|event| event.r#type));
    }
    types
}

/// A tree can take 300 times the size of its payload. A check never yields, so each thread holds at most one tree, and
/// this limit bounds their total without a shared budget.
fn parse(text: &[u8]) -> Result<Value, String> {
    if json_tree_bytes(text) > SCHEMA_TREE_BYTES_MAX {
        return Err(format!("value has too many elements to parse in {SCHEMA_TREE_BYTES_MAX} bytes"));
    }
    framegate_broker::json::parse(text).map_err(|_| not_json())
}

fn not_json() -> String {
    format!("value is not JSON, or has more than {SCHEMA_DEPTH_MAX} levels")
}
