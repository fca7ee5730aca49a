//! Builds a command's fields from the path, query and body of an HTTP request.

use bytes::{BufMut as _, BytesMut};
use framegate_adaptor_api::http::Query;
use framegate_adaptor_api::{ServerState, Warnings};

use super::field::{Field, JOB, Kind, Location};
use super::routing::RouteMatch;
use super::table::Action;
use crate::adaptor::parse_fields;
use crate::codec::{Item, MapWriter, Raw, put_array_header, put_bool, put_number, put_text};
use crate::commands::numbers::numeric;
use crate::commands::{CommandError, Fields, Op, warn_unused_options};

const JOB_NAME: &str = "default";

/// Builds the map that a TCP client would send, without `cmd` and `reqId`. The last duplicate key wins.
///
/// `body` is the JSON body converted to MessagePack, or empty.
pub(crate) fn command_fields(
    state: &ServerState,
    matched: &RouteMatch,
    query: &Query,
    body: &[u8],
) -> Result<BytesMut, CommandError> {
    let members = parse_fields(body);
    check_types(matched.route.fields, &members)?;
    if matches!(matched.route.action, Action::Command(Op::Push)) {
        warn_unused_options(state, &members, "in a single HTTP push", |name| {
            JOB.iter().any(|field| field.name == name)
        });
    }
    let mut buffer = BytesMut::with_capacity(body.len() + 512);
    let mut map = MapWriter::begin(&mut buffer);
    for (name, text) in &matched.params {
        map.text(name, text);
    }
    for field in matched.route.fields {
        match field.location {
            Location::Query => put_query(&mut map, field, query),
            Location::WholeBody if members.item(field.name).is_none() && !body.is_empty() => {
                map.raw(field.maps_to, body);
            }
            Location::Body | Location::WholeBody => put_member(&mut map, field, &members),
        }
    }
    // The route has a default, whereas the command removes nothing without `grace`.
    if matched.route.action == Action::Command(Op::Clean) && members.item("grace").is_none() {
        map.int("grace", 0);
    }
    // Pulled jobs must stay active after the request ends.
    map.bool("detach", true);
    map.end();
    Ok(buffer)
}

fn put_query(map: &mut MapWriter<'_>, field: &Field, query: &Query) {
    let mut values = query.all(field.name);
    if field.kind == Kind::CommaSeparated {
        let items: Vec<&str> =
            values.flat_map(|text| text.split(',')).map(str::trim).filter(|word| !word.is_empty()).collect();
        if !items.is_empty() {
            crate::codec::put_string_array(map.name(field.maps_to), items.into_iter());
        }
        return;
    }
    let Some(text) = values.next() else { return };
    match field.kind {
        Kind::Number | Kind::Between(..) => {
            put_number(map.name(field.maps_to), leading_number(text));
        }
        Kind::Flag => put_bool(map.name(field.maps_to), text == "true"),
        _ => put_text(map.name(field.maps_to), text),
    }
}

/// Warns of a pull's `timeout` with a unit, such as `30s`. As in bunqueue, the unit is ignored.
pub(crate) fn pull_warnings(query: &Query) -> Warnings {
    let mut warnings = Warnings::default();
    if let Some(text) = query.get("timeout")
        && text.ends_with(char::is_alphabetic)
    {
        let ms = leading_number(text);
        warnings.push(format_args!(
            "timeout={text:.32} is read as {ms} ms; write milliseconds without a unit, such as timeout=30000"
        ));
    }
    warnings
}

/// Parses a leading integer like JavaScript's `parseInt`, returning NaN if there is none.
pub(crate) fn leading_number(text: &str) -> f64 {
    let text = text.trim_start();
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
    let number: f64 = digits[..end].parse().unwrap_or(f64::NAN);
    if text.starts_with('-') { -number } else { number }
}

/// Refuses a member of the wrong type, which the command would treat as absent.
fn check_types(fields: &[Field], body: &Fields<'_>) -> Result<(), CommandError> {
    body.check_count()?;
    for field in fields.iter().filter(|field| field.location != Location::Query) {
        let Some(member) = body.item(field.name) else { continue };
        let expected = match (field.kind, member) {
            (Kind::String | Kind::Format(_), Item::Text(_))
            | (Kind::Number, Item::Int(_) | Item::BigInt(_) | Item::Float(_))
            | (Kind::List, Item::List(_))
            | (Kind::Object(_), Item::Map(_)) => continue,
            (Kind::String | Kind::Format(_), _) => "a string",
            (Kind::Numeric, member) if numeric(member).is_some() => continue,
            (Kind::Number | Kind::Numeric, _) => "a number",
            (Kind::Object(_), _) => "an object",
            (Kind::List, _) => "an array",
            (Kind::StringList, _) => {
                body.texts(field.name)?;
                continue;
            }
            (Kind::Jobs, Item::List(_)) => {
                for (index, job) in body.required_list(field.name)?.enumerate() {
                    check_types(JOB, &parse_fields(job.bytes()))
                        .map_err(|error| format!("jobs[{index}]: {error}"))?;
                }
                continue;
            }
            _ => continue,
        };
        return Err(format!("{} must be {expected}", field.name).into());
    }
    Ok(())
}

fn put_member(map: &mut MapWriter<'_>, field: &Field, body: &Fields<'_>) {
    let member = body.raw(field.name).filter(|value| *value != Raw::NIL || field.kind == Kind::Any);
    match (field.kind, member) {
        (Kind::JobName, _) => map.text(field.maps_to, body.text(field.name).unwrap_or(JOB_NAME)),
        (Kind::Jobs, None) => put_array_header(map.name(field.maps_to), 0),
        (Kind::Jobs, Some(jobs)) => put_jobs(map.name(field.maps_to), jobs),
        (_, Some(value)) => map.raw(field.maps_to, value.bytes()),
        (_, None) => {}
    }
}

/// Gives each job a name, so that the command does not look for one in its data.
fn put_jobs(buffer: &mut BytesMut, jobs: Raw<'_>) {
    let Item::List(list) = jobs.item() else { return buffer.put_slice(jobs.bytes()) };
    put_array_header(buffer, list.count());
    for job in list {
        let Item::Map(members) = job.item() else {
            buffer.put_slice(job.bytes());
            continue;
        };
        let members = Fields::new(members);
        let mut map = MapWriter::begin(buffer);
        for (name, value) in members.iter().filter(|(name, _)| *name != "name") {
            map.raw(name, value.bytes());
        }
        map.text("name", members.text("name").unwrap_or(JOB_NAME));
        map.end();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::routing::find;
    use super::*;
    use crate::codec::{put_json, to_json_value};

    fn read(method: &str, path: &str, query: &[(&str, &str)], body: Value) -> Value {
        let matched = find(method, path).expect("a route");
        let query: Query = query.iter().copied().collect();
        let mut packed = BytesMut::new();
        put_json(&mut packed, &body);
        let bytes = command_fields(&ServerState::default(), &matched, &query, &packed).expect("valid");
        let mut fields = to_json_value(Raw::parse(&bytes).expect("a value"));
        fields.as_object_mut().expect("a map").remove("detach");
        fields
    }

    #[test]
    fn request_fields_map_to_command_fields() {
        let body = json!({"data": {"name": "inner"}, "attempts": 2, "color": 1, "lifo": null});
        let push = read("POST", "/queues/q/jobs", &[("delay", "5")], body);
        assert_eq!(
            push,
            json!({"queue": "q", "name": "default", "data": {"name": "inner"}, "maxAttempts": 2})
        );
        let list = read(
            "GET",
            "/queues/q/jobs/list",
            &[("state", "waiting"), ("limit", "7x"), ("limit", "8")],
            Value::Null,
        );
        assert_eq!(list, json!({"queue": "q", "state": ["waiting"], "limit": 7}));
        let several =
            read("GET", "/queues/q/jobs/list", &[("states", "a, b,"), ("states", "c")], Value::Null);
        assert_eq!(several["state"], json!(["a", "b", "c"]));
        assert_eq!(read("GET", "/queues/q/jobs", &[("timeout", "abc")], Value::Null)["timeout"], Value::Null);
    }

    #[test]
    fn config_is_the_body_or_its_config_member() {
        let config = json!({"maxStalls": 5});
        for body in [config.clone(), json!({"config": config})] {
            assert_eq!(read("PUT", "/queues/q/stall-config", &[], body)["config"], config);
        }
    }

    #[test]
    fn batch_jobs_get_an_explicit_name() {
        let jobs = json!({"jobs": [{"data": {"name": "inner"}}, {"name": "own", "customId": "1"}, 5]});
        assert_eq!(
            read("POST", "/queues/q/jobs/bulk", &[], jobs)["jobs"],
            json!([{"data": {"name": "inner"}, "name": "default"}, {"customId": "1", "name": "own"}, 5])
        );
        assert_eq!(read("POST", "/queues/q/jobs/bulk", &[], json!([]))["jobs"], json!([]));
    }

    #[test]
    fn numbers_are_read_as_in_javascript() {
        for (text, number) in [("12", 12.0), (" -3px", -3.0), ("+4.9", 4.0), ("1e9", 1.0)] {
            assert_eq!(leading_number(text), number, "{text}");
        }
        assert!(["", "abc", "-", ".5"].into_iter().all(|text| leading_number(text).is_nan()));
    }
}
