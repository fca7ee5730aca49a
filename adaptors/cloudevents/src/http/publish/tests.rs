//! Tests of request parsing that need no broker.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use framegate_broker::{Offset, PublishKind, Published};
use rand::rngs::SmallRng;
use rand::{RngCore as _, SeedableRng as _};
use serde_json::json;

use super::*;

fn map(pairs: &[(&str, &str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        headers
            .append(name.parse::<HeaderName>().unwrap(), HeaderValue::from_bytes(value.as_bytes()).unwrap());
    }
    headers
}

fn parse(
    headers: &[(&str, &str)],
    topic: Option<&str>,
    fallback: Option<&str>,
    body: &str,
) -> Result<Submission, Problem> {
    let settings = Settings::default();
    let codec = Codec::for_tests();
    let headers = map(headers);
    let target = topic.map(Name::topic).transpose()?.map(Target::Topic);
    let context = PublishContext {
        codec: &codec,
        headers: &headers,
        target: target.as_ref(),
        fallback,
        event_type: None,
        vhost: "/",
        user: "ann b",
        account: 0,
        now_ms: 1000,
        settings: &settings,
    };
    read(&context, Mode::from_headers(&headers)?, Bytes::from(body.to_owned()))
}

fn parse_single(headers: &[(&str, &str)], body: &str) -> PreparedEvent {
    match parse(headers, Some("t"), None, body).unwrap() {
        Submission::Single(prepared) => prepared,
        other @ Submission::Batch(_) => panic!("{other:?}"),
    }
}

const REQUIRED_HEADERS: [(&str, &str); 4] =
    [("ce-specversion", "1.0"), ("CE-ID", "1"), ("ce-source", "/t"), ("ce-type", "t")];
const STRUCTURED: &str =
    r#"{"specversion":"1.0","id":"1","source":"/t","type":"t","subject":"from.subject"}"#;

#[test]
fn content_type_selects_the_mode() {
    let mode =
        |value: &str| Mode::from_headers(&map(&[("content-type", value)])).map_err(|problem| problem.status);
    assert_eq!(Mode::from_headers(&HeaderMap::new()), Ok(Mode::Binary));
    assert_eq!(mode("application/json"), Ok(Mode::Binary));
    assert_eq!(mode("Application/CloudEvents+JSON; charset=utf-8"), Ok(Mode::Structured));
    assert_eq!(mode("application/cloudevents"), Ok(Mode::Structured));
    assert_eq!(mode("application/cloudevents-batch+json"), Ok(Mode::Batched));
    for unknown in
        ["application/cloudevents+avro", "application/cloudevents-batch+protobuf", "application/cloudeventsx"]
    {
        assert_eq!(mode(unknown), Err(415), "{unknown}");
    }
}

#[test]
fn all_modes_produce_the_same_publish() {
    let mut headers = REQUIRED_HEADERS.to_vec();
    headers.push(("content-type", "application/json"));
    let binary = parse_single(&headers, r#"{"a":1}"#);
    let json = r#"{"specversion":"1.0","id":"1","source":"/t","type":"t","datacontenttype":"application/json","data":{"a":1}}"#;
    let structured = parse_single(&[("content-type", "application/cloudevents+json")], json);
    assert_eq!(binary.publish.frame, structured.publish.frame);
    assert_eq!(binary.publish.dedup, structured.publish.dedup);
    let batch = parse(
        &[("content-type", "application/cloudevents-batch+json")],
        Some("t"),
        None,
        &format!("[{json}]"),
    );
    let Ok(Submission::Batch(events)) = batch else { panic!("{batch:?}") };
    assert_eq!(events[0].as_ref().unwrap().publish.frame, binary.publish.frame);
    assert!(binary.publish.persistent && binary.publish.kind == PublishKind::Topic);
    assert_eq!((binary.publish.exchange.as_str(), binary.publish.keys[0].as_str()), ("amq.topic", "t"));
}

#[test]
fn incomplete_binary_events_name_their_headers() {
    let problem = parse(&[("ce-source", "/t"), ("ce-type", "t")], Some("t"), None, "x").unwrap_err();
    let places: Vec<_> = problem.violations.iter().map(|violation| violation.location.clone()).collect();
    assert_eq!(places, [Location::Header("ce-specversion".into()), Location::Header("ce-id".into())]);
    let mut twice = REQUIRED_HEADERS.to_vec();
    twice.extend([("ce-x", "1"), ("ce-x", "2")]);
    assert_eq!(
        parse(&twice, Some("t"), None, "").unwrap_err().violations[0].location,
        Location::Header("ce-x".into())
    );
    let mut invalid = REQUIRED_HEADERS.to_vec();
    invalid.push(("ce-under_score", "1"));
    assert_eq!(parse(&invalid, Some("t"), None, "").unwrap_err().status, 400);
    let mut ignored = REQUIRED_HEADERS.to_vec();
    ignored.push(("ce-datacontenttype", "text/plain"));
    assert_eq!(parse_single(&ignored, "").publish.frame.attr("datacontenttype"), None);
}

#[test]
fn topic_precedence_is_path_subject_query() {
    let structured = [("content-type", "application/cloudevents+json")];
    let key = |topic, fallback, body: &str| match parse(&structured, topic, fallback, body) {
        Ok(Submission::Single(prepared)) => Ok(prepared.publish.keys[0].as_str().to_owned()),
        other => Err(other.unwrap_err().status),
    };
    assert_eq!(key(Some("path"), Some("query"), STRUCTURED).as_deref(), Ok("path"));
    assert_eq!(key(None, Some("query"), STRUCTURED).as_deref(), Ok("from.subject"));
    let no_subject = STRUCTURED.replace(r#","subject":"from.subject""#, "");
    assert_eq!(key(None, Some("query"), &no_subject).as_deref(), Ok("query"));
    assert_eq!(key(None, None, &no_subject), Err(400));
    assert_eq!(key(Some("a.*"), None, STRUCTURED), Err(400));
}

#[test]
fn plain_body_gets_generated_attributes() {
    let prepared = parse_single(&[("content-type", "text/plain")], "hello");
    assert_eq!(prepared.attributes.get(SOURCE), Some("/clients/ann%20b"));
    assert_eq!(prepared.attributes.get(ID).unwrap().len(), 36);
    let frame = &prepared.publish.frame;
    assert_eq!(
        (frame.attr("type"), frame.attr("datacontenttype"), frame.data()),
        (Some("framegate.plain"), Some("text/plain"), b"hello".as_slice())
    );
    assert_eq!(prepared.publish.dedup, None);
    assert_ne!(parse_single(&[], "x").attributes.get(ID), parse_single(&[], "x").attributes.get(ID));
}

#[test]
fn an_idempotency_key_identifies_a_plain_body() {
    let send = |body: &str| parse_single(&[("idempotency-key", "k")], body);
    let a = send("x");
    let b = send("x");
    let other = send("y");
    assert_eq!((a.publish.dedup, a.attributes.get(ID)), (b.publish.dedup, b.attributes.get(ID)));
    let a = a.publish.dedup.unwrap();
    let other = other.publish.dedup.unwrap();
    assert_eq!(a.key, other.key);
    assert_ne!(a.content, other.content);
}

#[test]
fn deduplication_ignores_the_baggage_of_the_request_but_not_that_of_the_event() {
    let parent = format!("00-{:032x}-{:016x}-01", 1, 2);
    let plain = parse_single(&REQUIRED_HEADERS, "").publish.dedup;
    for (header, is_ignored) in [("baggage", true), ("ce-baggage", false)] {
        let mut headers = REQUIRED_HEADERS.to_vec();
        headers.extend([("traceparent", parent.as_str()), (header, "a=1")]);
        let event = parse_single(&headers, "");
        assert_eq!(event.attributes.get(BAGGAGE), Some("a=1"));
        assert_eq!(event.publish.dedup == plain, is_ignored, "{header}");
    }
}

#[test]
fn prefer_header_disables_deduplication() {
    let mut headers = REQUIRED_HEADERS.to_vec();
    assert!(parse_single(&headers, "").publish.dedup.is_some());
    headers.push(("prefer", "return=minimal, dedupe=none"));
    assert_eq!(parse_single(&headers, "").publish.dedup, None);
}

#[test]
fn expiry_becomes_a_time_to_live() {
    let mut headers = REQUIRED_HEADERS.to_vec();
    headers.push(("ce-expirytime", "1970-01-01T00:00:03Z"));
    assert_eq!(parse_single(&headers, "").publish.ttl_ms, Some(2000));
}

#[test]
fn batch_error_lists_every_invalid_event() {
    let body = format!(r#"[{STRUCTURED},{{"id":"x"}},{STRUCTURED},{{}}]"#);
    let batch = parse(&[("content-type", "application/cloudevents-batch+json")], Some("t"), None, &body);
    let Ok(Submission::Batch(events)) = batch else { panic!("{batch:?}") };
    let problem = batch_error(&events).unwrap();
    assert_eq!(problem.status, 400);
    assert!(problem.detail.starts_with("2 of 4 events"), "{}", problem.detail);
    assert_eq!(problem.json()["errors"][0]["pointer"], "/1/specversion");
    assert!(problem.json()["errors"].as_array().unwrap().iter().any(|error| error["pointer"] == "/3/id"));
    let rejected = vec![(1, events[1].as_ref().unwrap_err().clone())];
    let body = partial(2, &rejected);
    assert_eq!(
        (&body["accepted"], &body["rejected"][0]["index"], &body["rejected"][0]["status"]),
        (&json!(2), &json!(1), &json!(400))
    );
}

fn accepted(id: &str, source: &str, published: &Published) -> Value {
    let mut attributes = AttributeList::new();
    attributes.push(ID, id, Scalar::Text);
    attributes.push(SOURCE, source, Scalar::Text);
    let text = Accepted::new(&attributes, published).encode();
    let value: Value = serde_json::from_slice(&text).unwrap();
    assert_eq!(text, value.to_string());
    value
}

#[test]
fn response_keeps_its_member_order_at_every_size() {
    let published = Published { cursor: Some("a.0:10".parse().unwrap()), ..Published::default() };
    for id in (0..300).map(|length| "x".repeat(length) + "\"é") {
        let expected =
            json!({"id": id, "source": "/t", "offset": null, "duplicate": false, "cursor": "a.0:10"});
        assert_eq!(accepted(&id, "/t", &published).to_string(), expected.to_string());
    }
}

#[test]
fn response_contains_id_source_and_offset() {
    let published = Published { offset: Some(Offset(7)), duplicate: true, ..Published::default() };
    assert_eq!(
        accepted("1", "/t", &published),
        json!({"id": "1", "source": "/t", "offset": 7, "duplicate": true})
    );
}

#[test]
fn responses_contain_the_positions_in_an_engine() {
    let position = ExternalPosition::new(2, 9);
    assert_eq!(
        with_position(accepted("1", "/t", &Published::default()), position),
        json!({"id": "1", "source": "/t", "partition": 2, "offset": 9, "cursor": null, "duplicate": false})
    );
    assert_eq!(
        batch_accepted(
            2,
            &[Published::default(), Published { position: Some(position), ..Published::default() }]
        ),
        json!({"accepted": 2, "positions": [null, {"partition": 2, "offset": 9, "cursor": null}]})
    );
    assert_eq!(batch_accepted(2, &[Published::default(), Published::default()]), json!({"accepted": 2}));
}

#[test]
fn engine_failures_map_to_statuses() {
    use framegate_broker::external::EngineFailure::{Invalid, TooLarge, Unavailable, UnknownTopic};
    for (failure, status) in [(Unavailable, 503), (UnknownTopic, 404), (TooLarge, 413), (Invalid, 400)] {
        let engine = Name::from_static("main");
        let cause = "refused".to_owned();
        let response =
            Problem::from(framegate_broker::BrokerError::Engine { engine, failure, cause }).response();
        assert_eq!(response.status(), status);
        assert_eq!(response.headers().contains_key("retry-after"), status == 503);
    }
}

#[test]
fn preferences_are_read_by_name() {
    let headers = map(&[("prefer", "respond-async, Return=\"representation\"; x=y"), ("prefer", "wait=5")]);
    assert!(prefers(&headers, "return", "representation"));
    assert!(!prefers(&headers, "return", "minimal") && !prefers(&headers, "dedupe", "none"));
}

#[test]
fn random_headers_never_panic() {
    let mut rng = SmallRng::seed_from_u64(0xDEAD_BEEF_CAFE_F00D);
    let mut next = || rng.next_u64();
    let codec = Codec::for_tests();
    let mut accepted = 0;
    for _ in 0..20_000 {
        let mut headers = map(&REQUIRED_HEADERS);
        let value: Vec<u8> = (0..next() % 12)
            .map(|_| match next() % 4 {
                0 => b'%',
                1 => b'"',
                2 => b"\\ 0aF9"[(next() % 6) as usize],
                _ => (next() as u8).max(0x20),
            })
            .filter(|byte| *byte != 0x7F)
            .collect();
        headers.insert("ce-ext", HeaderValue::from_bytes(&value).unwrap());
        let strict = next() % 2 == 0;
        let settings = Settings { strict_headers: strict, ..Settings::default() };
        let context = PublishContext {
            codec: &codec,
            headers: &headers,
            target: None,
            fallback: Some("t"),
            event_type: None,
            vhost: "/",
            user: "u",
            account: 0,
            now_ms: 0,
            settings: &settings,
        };
        accepted += usize::from(read(&context, Mode::Binary, Bytes::new()).is_ok());
    }
    assert!((1000..20_000).contains(&accepted), "{accepted} were accepted");
}
