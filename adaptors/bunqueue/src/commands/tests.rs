//! Boundary values of command fields, with bunqueue's error messages.

use bytes::BytesMut;

use super::*;
use crate::codec::{
    Item, MapWriter, Raw, put_array_header, put_bytes, put_float, put_int, put_number, put_text,
};

/// A field value to encode.
#[derive(Debug, Clone)]
enum Input {
    Number(f64),
    Text(String),
    /// Binary data of this length.
    Bytes(usize),
    Map(Vec<(&'static str, Input)>),
    List(Vec<Input>),
    /// A 64-bit integer, which JavaScript decodes as a `BigInt`.
    BigInt,
}

fn num(number: impl Into<f64>) -> Input {
    Input::Number(number.into())
}

fn string(text: &str) -> Input {
    Input::Text(text.to_owned())
}

fn put(buffer: &mut BytesMut, value: &Input) {
    match value {
        Input::Number(number) => put_number(buffer, *number),
        Input::Text(text) => put_text(buffer, text),
        Input::Bytes(length) => put_bytes(buffer, &vec![1; *length]),
        Input::Map(entries) => {
            let mut map = MapWriter::begin(buffer);
            for (name, value) in entries {
                put(map.name(name), value);
            }
            map.end();
        }
        Input::List(values) => {
            put_array_header(buffer, values.len());
            values.iter().for_each(|value| put(buffer, value));
        }
        Input::BigInt => buffer.extend_from_slice(&[0xCF, 0, 0, 0, 0, 0, 0, 0, 1]),
    }
}

fn encoded(entries: &[(&'static str, Input)]) -> Vec<u8> {
    let mut buffer = BytesMut::new();
    put(&mut buffer, &Input::Map(entries.to_vec()));
    buffer.to_vec()
}

/// Parses `entries` with `read` and returns the error message, if any.
fn parse_error<T>(
    entries: &[(&'static str, Input)],
    read: impl FnOnce(&Fields<'_>) -> Result<T, CommandError>,
) -> Option<String> {
    let bytes = encoded(entries);
    match Raw::parse(&bytes) {
        Some(raw) => match raw.item() {
            Item::Map(map) => read(&Fields::new(map)).err().map(|parse_error| parse_error.to_string()),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

/// Parses `entries` as a job and returns the error message, if any.
fn job_error(entries: &[(&'static str, Input)]) -> Option<String> {
    parse_error(entries, |fields| JobInput::read(fields, "jobId").map(drop))
}

/// Asserts that `valid` is accepted and that `invalid` fails with `text`.
fn assert_boundary(
    entries: &[(&'static str, Input)],
    field: &'static str,
    valid: Input,
    invalid: Input,
    text: &str,
) {
    let with = |value: Input| {
        let mut all = entries.to_vec();
        all.retain(|(name, _)| *name != field);
        all.push((field, value));
        all
    };
    assert_eq!(job_error(&with(valid.clone())), None, "{field} {valid:?}");
    assert_eq!(job_error(&with(invalid.clone())).as_deref(), Some(text), "{field} {invalid:?}");
}

#[test]
fn options_enforce_their_bounds() {
    let plain = [("name", string("n")), ("data", num(1))];
    let check = |field, valid: f64, invalid: f64, text| {
        assert_boundary(&plain, field, num(valid), num(invalid), text);
    };
    check("ttl", 0.0, -1.0, "ttl must be at least 0");
    check("timeout", 0.0, -1.0, "timeout must be at least 0");
    check("backoff", 0.0, -1.0, "backoff must be at least 0");
    check("maxAttempts", f64::INFINITY, f64::NAN, "maxAttempts must be a number");
    check("timestamp", 4.32e15, 4.32e15 + 1.0, "timestamp must be at most 4320000000000000");
    check("timestamp", -4.32e15, -4.32e15 - 1.0, "timestamp must be at least -4320000000000000");
    for field in [
        "priority",
        "delay",
        "timeout",
        "ttl",
        "backoff",
        "stallTimeout",
        "stackTraceLimit",
        "keepLogs",
        "sizeLimit",
        "debounceTtl",
    ] {
        let not_finite = format!("{field} must be a finite number");
        assert_boundary(&plain, field, num(1e300), num(f64::INFINITY), &not_finite);
        assert_boundary(&plain, field, num(1.5), num(f64::NAN), &not_finite);
        assert_boundary(&plain, field, string("5"), string("5s"), &format!("{field} must be a number"));
    }
    let check_member = |field, member, valid: Input, invalid: Input, text| {
        let object = |value| Input::Map(vec![(member, value)]);
        assert_boundary(&plain, field, object(valid), object(invalid), text);
    };
    check_member("backoff", "delay", num(0), num(-1), "backoff.delay must be at least 0");
    check_member("backoff", "maxDelay", num(0), num(-1), "backoff.maxDelay must be at least 0");
    check_member(
        "backoff",
        "maxDelay",
        string("86400000"),
        num(86_400_001),
        "backoff.maxDelay must be at most 86400000",
    );
    check_member("dedup", "ttl", num(-1), string("soon"), "dedup.ttl must be a number");
}

#[test]
fn groups_are_bounded() {
    let grouped = [("name", string("n")), ("data", num(1)), ("groupId", string("g"))];
    let priority = "group.priority must be between 0 and 2097151";
    assert_boundary(&grouped, "priority", num(2_097_151), num(2_097_152), priority);
    assert_boundary(&grouped, "priority", num(0), num(-1), priority);
    assert_boundary(
        &grouped,
        "groupMaxSize",
        num(1),
        num(0),
        "group.maxSize must be a positive safe integer",
    );
    assert_boundary(
        &grouped,
        "groupId",
        string(&"g".repeat(256)),
        string(&"g".repeat(257)),
        "groupId must be at most 256 characters",
    );
    assert_boundary(&grouped, "groupId", string("g"), string(""), "groupId must be a non-empty string");
    assert_boundary(
        &grouped,
        "groupId",
        string("g"),
        string("a\0b"),
        "groupId must not contain NUL characters",
    );
    assert_boundary(&grouped, "groupId", string("g"), num(5), "groupId must be a string");
}

#[test]
fn names_have_1_to_256_characters_as_javascript_counts_them() {
    let text = "Job name must be a non-empty string of at most 256 characters";
    let plain = [("data", num(1))];
    assert_boundary(&plain, "name", string(&"n".repeat(256)), string(&"n".repeat(257)), text);
    assert_boundary(&plain, "name", string(&"😀".repeat(128)), string(&"😀".repeat(129)), text);
    assert_boundary(&plain, "name", string("n"), string(""), text);
    assert_boundary(&plain, "name", string("n"), num(5), text);
}

#[test]
fn data_is_measured_as_json_text() {
    let plain = [("name", string("n"))];
    let limit = 10 * 1024 * 1024;
    let text = |units: usize| string(&"x".repeat(units - 2));
    assert_boundary(&plain, "data", text(limit), text(limit + 1), "Job data too large (max 10MB)");
    // Each escaped quote takes two characters, as do the enclosing quotes.
    let quotes = |count: usize| string(&"\"".repeat(count));
    assert_boundary(
        &plain,
        "data",
        quotes(limit / 2 - 1),
        quotes(limit / 2),
        "Job data too large (max 10MB)",
    );
    // {"type":"Buffer","data":[1,1,...]}
    let bytes = (limit - 27).div_ceil(2);
    assert_boundary(
        &plain,
        "data",
        Input::Bytes(bytes),
        Input::Bytes(bytes + 1),
        "Job data too large (max 10MB)",
    );
    let big = Input::Map(vec![("b", Input::BigInt)]);
    assert_boundary(&plain, "data", num(1), big, "Job data must be JSON serializable");
}

#[test]
fn job_name_falls_back_to_the_name_in_the_data() {
    let read = |entries: &[(&'static str, Input)]| {
        let bytes = encoded(entries);
        let Item::Map(map) = Raw::parse(&bytes).unwrap().item() else { panic!("expected a map") };
        let job = JobInput::read(&Fields::new(map), "jobId").unwrap();
        (job.name.into_owned(), job.data.into_owned(), job.is_legacy)
    };
    let old = Input::Map(vec![("name", string("old")), ("v", num(1))]);
    assert_eq!(read(&[("data", old.clone())]), ("old".to_owned(), b"\xDE\0\x01\xA1v\x01".to_vec(), true));
    let both = read(&[("name", string("new")), ("data", old)]);
    assert_eq!(
        (both.0.as_str(), both.1, both.2),
        ("new", encoded(&[("name", string("old")), ("v", num(1))]), false)
    );
    assert_eq!(read(&[("data", string("text"))]), ("default".to_owned(), b"\xA4text".to_vec(), false));
    assert_eq!(read(&[]), ("default".to_owned(), Vec::new(), false));
    let restored = with_name(Raw::parse(b"\xDE\0\x01\xA1v\x01").unwrap(), "old").unwrap();
    assert_eq!(restored, encoded(&[("name", string("old")), ("v", num(1))]));
}

#[test]
fn queue_names_are_checked() {
    let queue =
        |name: &str| parse_error(&[("queue", string(name))], |fields| checked_queue(fields).map(drop));
    assert_eq!(queue("a.b_c-d:9"), None);
    assert_eq!(queue(&"q".repeat(255)), None);
    assert_eq!(queue(&"q".repeat(256)), None);
    assert_eq!(queue("a2a/agents/org~unit~a/requests"), None);
    assert_eq!(queue(&"q".repeat(257)).as_deref(), Some("Queue name too long (max 256 characters)"));
    assert_eq!(queue("").as_deref(), Some("Queue name is required"));
    assert_eq!(queue("a b").as_deref(), Some("Queue name contains invalid characters"));
    assert_eq!(queue("a/b").as_deref(), Some("Queue name contains invalid characters"));
    let missing = parse_error(&[], |fields| checked_queue(fields).map(drop));
    assert_eq!(missing.as_deref(), Some("Queue name is required"));
}

#[test]
fn pulls_are_bounded() {
    let pull = |field: &'static str, value: Input, is_batch: bool| {
        parse_error(&[("queue", string("q")), (field, value)], |fields| {
            Pull::read(fields, is_batch).map(drop)
        })
    };
    assert_eq!(pull("timeout", num(60_000), false), None);
    assert_eq!(pull("timeout", num(60_001), false).as_deref(), Some("timeout must be at most 60000"));
    assert_eq!(pull("timeout", num(-1), true).as_deref(), Some("timeout must be at least 0"));
    assert_eq!(pull("count", num(1000), true), None);
    assert_eq!(pull("count", num(1001), true).as_deref(), Some("count must be at most 1000"));
    assert_eq!(pull("count", num(0), true).as_deref(), Some("count must be at least 1"));
    let group = |name: &'static str, value: f64| Input::Map(vec![(name, num(value))]);
    assert_eq!(pull("group", group("concurrency", 1.0), false), None);
    let text = "group.concurrency must be a positive safe integer";
    assert_eq!(pull("group", group("concurrency", 0.0), false).as_deref(), Some(text));
    assert_eq!(pull("group", group("concurrency", 9_007_199_254_740_992.0), false).as_deref(), Some(text));
}

#[test]
fn lock_duration_defaults_to_30_seconds() {
    let lock_ms = |options: &[(&'static str, Input)]| {
        let bytes = encoded(&[&[("queue", string("q")), ("owner", string("w"))], options].concat());
        let Item::Map(map) = Raw::parse(&bytes).unwrap().item() else { panic!("expected a map") };
        Pull::read(&Fields::new(map), false).unwrap().lock_ms
    };
    assert_eq!([lock_ms(&[]), lock_ms(&[("lockTtl", num(500))])], [30_000, 500]);
}

#[test]
fn batch_lists_must_match_the_length_of_ids() {
    let texts = |count: usize| Input::List((0..count).map(|index| string(&index.to_string())).collect());
    for field in ["tokens", "results", "removeOnCompletes"] {
        let batch = |count| {
            parse_error(&[("ids", texts(2)), (field, texts(count))], |f| parse_ack_batch(f).map(drop))
        };
        assert_eq!(batch(2), None);
        assert_eq!(batch(1), Some(format!("ACKB {field} length must match ids length")));
        assert_eq!(batch(3), Some(format!("ACKB {field} length must match ids length")));
    }
}

#[test]
fn integers_may_come_as_floats() {
    let mut buffer = BytesMut::new();
    let mut map = MapWriter::begin(&mut buffer);
    put_float(map.name("maxAttempts"), 5.0);
    put_int(map.name("priority"), 3);
    map.end();
    let Item::Map(map) = Raw::parse(&buffer).unwrap().item() else { panic!("expected a map") };
    let job = JobInput::read(&Fields::new(map), "jobId").unwrap();
    assert_eq!((job.max_attempts, job.priority), (5, 3));
}

fn flow_job(id: &str, options: &[(&'static str, Input)], data: Input) -> Input {
    let mut input = vec![("name", string("n")), ("data", data)];
    input.extend_from_slice(options);
    Input::Map(vec![("id", string(id)), ("queue", string("q")), ("input", Input::Map(input))])
}

fn flow_error(jobs: Vec<Input>) -> Option<String> {
    parse_error(&[("jobs", Input::List(jobs))], |fields| flow(fields).map(drop))
}

#[test]
fn flow_size_and_id_length_are_limited() {
    let empty = || Input::Map(Vec::new());
    let jobs =
        |count: usize| flow_error((0..count).map(|n| flow_job(&n.to_string(), &[], empty())).collect());
    assert_eq!(jobs(10_000), None);
    assert_eq!(jobs(10_001).as_deref(), Some("flow exceeds the 10000 job limit"));
    let id = |length: usize| flow_error(vec![flow_job(&"i".repeat(length), &[], empty())]);
    assert_eq!(id(1024), None);
    assert_eq!(id(1025).as_deref(), Some("flow job id is invalid or is not well-formed Unicode"));
    assert_eq!(id(0).as_deref(), Some("flow job id is invalid or is not well-formed Unicode"));
}

#[test]
fn total_flow_data_is_limited() {
    const MIB: usize = 1024 * 1024;
    // {"x":"..."}
    let data = |units: usize| Input::Map(vec![("x", string(&"x".repeat(units - 8)))]);
    let jobs = |last: usize| {
        let sizes = [10 * MIB, 10 * MIB, 10 * MIB, 10 * MIB, 10 * MIB, 10 * MIB, last];
        let jobs = sizes.iter().enumerate().map(|(n, units)| flow_job(&n.to_string(), &[], data(*units)));
        flow_error(jobs.collect())
    };
    assert_eq!(jobs(4 * MIB), None);
    assert_eq!(jobs(4 * MIB + 1).as_deref(), Some("flow data is too large (max 64MB per atomic batch)"));
}

#[test]
fn flow_options_enforce_their_bounds() {
    let with = |field: &'static str, value: Input| {
        flow_error(vec![flow_job("j", &[(field, value)], Input::Map(Vec::new()))])
    };
    for (field, valid, invalid, text) in [
        ("priority", num(2_097_152), num(f64::NAN), "priority must be a finite number"),
        ("delay", num(-5), string("soon"), "delay must be a number"),
        ("timeout", string("50"), num(-1), "timeout must be at least 0"),
        ("maxAttempts", num(0), string("many"), "attempts must be a number"),
    ] {
        assert_eq!(with(field, valid), None, "{field}");
        assert_eq!(with(field, invalid).as_deref(), Some(text));
    }
}
