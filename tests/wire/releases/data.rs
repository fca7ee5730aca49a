//! Unpacks a data directory written by a release and reads its content through the public protocols.

use std::fs;
use std::path::Path;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::amqp_spec::*;
use harness::gateway::run;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::mqtt::{CONTENT_TYPE, SUBSCRIPTION_ID, message, tcp, v3, v5};
use harness::receiver::Receiver;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::client::Client;
use super::recordings::{Release, V0_1_2, V0_1_3, V0_1_4};

/// The name prefixes of the fixture's objects. Each object exists twice: once in the snapshot, and once in
/// the log after it.
const PREFIXES: [&str; 2] = ["snapshot", "log"];

/// Expands the release's main data directory.
pub(crate) fn unpack(release: Release, target: &Path) {
    unpack_directory(&release.path("data"), target);
}

/// Expands each file of a fixture into `target`.
pub(crate) fn unpack_directory(fixture: &Path, target: &Path) {
    fs::create_dir(target).expect("data directory");
    for entry in fs::read_dir(fixture).expect("fixture") {
        let path = entry.expect("directory entry").path();
        let target = target.join(path.file_stem().expect("file name"));
        if path.is_dir() {
            unpack_directory(&path, &target);
        } else {
            fs::write(target, expand(&fs::read(&path).expect("fixture file"))).expect("data file");
        }
    }
}

/// Decodes a series of chunks: a literal length, a count of trailing zeros, and the literal bytes.
pub(crate) fn expand(mut packed: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    while !packed.is_empty() {
        let [literal, zeros] =
            [0, 4].map(|at| u32::from_le_bytes(packed[at..at + 4].try_into().expect("4 bytes")) as usize);
        content.extend_from_slice(&packed[8..8 + literal]);
        content.append(&mut vec![0; zeros]);
        packed = &packed[8 + literal..];
    }
    content
}

/// Returns a stopped server with a data directory that `create` makes.
pub(crate) fn with_directory(options: Options, create: impl FnOnce(&Path)) -> Gateway {
    let mut gateway = Gateway::start_with(options);
    gateway.kill();
    let data = gateway.home().join("data");
    fs::remove_dir_all(&data).expect("empty data directory");
    create(&data);
    gateway
}

/// Collects the places where `actual` differs from `expected`. Objects may have gained fields.
fn compare(path: &str, expected: &Value, actual: &Value, differences: &mut Vec<String>) {
    match (expected, actual) {
        (Value::Object(fields), Value::Object(_)) => {
            for (key, value) in fields {
                compare(&format!("{path}.{key}"), value, &actual[key], differences);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                compare(&format!("{path}[{index}]"), old, new, differences);
            }
        }
        (Value::Number(old), Value::Number(new)) if old.as_f64() == new.as_f64() => {}
        _ if expected == actual => {}
        _ => differences.push(format!("{path}: expected {expected}, got {actual}")),
    }
}

fn assert_recorded_replies(release: Release, replies: &str, gateway: &Gateway) {
    let mut client = Client::connect(gateway);
    // Adaptors load their subscriptions after the server reports ready.
    for prefix in PREFIXES {
        for list in [
            format!("GET /admin/clients?topic={prefix}.pushed"),
            format!("GET /admin/subscriptions?topic={prefix}.BROADCAST"),
        ] {
            wait_until(&list, || client.call("eventmesh-admin", &list, &Value::Null).get(0).cloned());
        }
    }
    let mut differences = Vec::new();
    for (index, line) in release.recording(replies).lines().enumerate() {
        let check: Value = serde_json::from_str(line).expect("valid JSON");
        let path = format!("{replies}:{}: {}: reply", index + 1, check["request"].as_str().expect("request"));
        compare(&path, &check["reply"], &client.replay(&check), &mut differences);
    }
    release.assert_compatible(&differences);
}

fn assert_amqp_messages(gateway: &Gateway, prefix: &str) {
    let mut client = Amqp::login(&gateway.address("amqp"), "tenant");
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    let queue = format!("{prefix}.amqp");
    let stream = format!("{prefix}.stream");
    // Applications declare their queues again on every start.
    client.send_declare(
        1,
        &queue,
        DURABLE,
        &[("x-queue-type", Field::Text("classic")), ("x-max-length", Field::Int(5))],
    );
    client.expect_method(QUEUE_DECLARE_OK);
    client.send_declare(
        1,
        &stream,
        DURABLE,
        &[("x-queue-type", Field::Text("stream")), ("x-max-age", Field::Text("7D"))],
    );
    client.expect_method(QUEUE_DECLARE_OK);

    let properties = args()
        .short(property::CONTENT_TYPE | property::HEADERS | property::DELIVERY_MODE | property::APP_ID)
        .text("text/plain")
        .table(&[("n", Field::Int(7))])
        .octet(MODE_PERSISTENT)
        .text("shop")
        .0;
    for body in [b"small".to_vec(), [&b"head"[..], &vec![0; 1 << 20], b"tail"].concat()] {
        let (_, content) = client.get(&queue).expect("a stored message");
        assert_eq!(content.properties, properties);
        assert!(content.body == body, "{queue}: the body of {} bytes changed", body.len());
    }

    client.publish(1, "amq.direct", prefix, 0, &properties, b"new");
    client.send_method(1, BASIC_QOS, args().long(0).short(10).octet(0));
    client.expect_method(BASIC_QOS_OK);
    let from_first = [("x-stream-offset", Field::Text("first"))];
    client.send_method(1, BASIC_CONSUME, args().short(0).text(&stream).text("").octet(0).table(&from_first));
    client.expect_method(BASIC_CONSUME_OK);
    for body in ["first", "second", "new"] {
        assert_eq!(client.delivery().2.body, body.as_bytes());
    }
}

/// Redirects the paused webhook of a topic to a new receiver, and enables it.
fn resume_webhook(gateway: &Gateway, topic: &str) -> Receiver {
    let receiver = Receiver::start();
    let mut client = Client::connect(gateway);
    let list = client.call("http", &format!("GET /v1/subscriptions?topic={topic}"), &Value::Null);
    let path =
        format!("/v1/subscriptions/{}", list["subscriptions"][0]["id"].as_str().expect("a subscription"));
    let patched = client.call("http", &format!("PATCH {path}"), &json!({"sink": receiver.url()}));
    assert_eq!(patched["sink"], receiver.url(), "{patched}");
    client.call("http", &format!("POST {path}/enable"), &Value::Null);
    receiver
}

/// Checks a delivery of a paused webhook, which is the only way to verify its stored secrets.
fn assert_paused_webhook_resumes(gateway: &Gateway, prefix: &str) {
    let receiver = resume_webhook(gateway, &format!("{prefix}.paused"));
    let post = receiver.post();
    assert_eq!(post.json()["id"], "e1");
    assert_eq!((post.header("authorization"), post.header("x-tenant")), ("Bearer stored", prefix));
    let head = format!("{}.{}.", post.header("webhook-id"), post.header("webhook-timestamp"));
    let key = hmac::Key::new(hmac::HMAC_SHA256, &[b'A'; 24]);
    let signature = hmac::sign(&key, &[head.as_bytes(), &post.body].concat());
    assert_eq!(post.header("webhook-signature"), format!("v1,{}", STANDARD.encode(signature)));
}

/// Checks a pattern webhook's backlog and a new event. Its owner, a JWT user, has not logged in, so the deliveries
/// depend on the stored grant.
fn assert_pattern_webhook_resumes(gateway: &Gateway, pattern: &str) {
    let receiver = resume_webhook(gateway, pattern);
    let [stored, new] = ["stored", "new"].map(|room| pattern.replace('*', room));
    Client::connect(gateway).call("http", &format!("POST /v1/topics/{new}/events"), &json!({}));
    for topic in [stored, new] {
        assert_eq!(receiver.post().json()["framegatetopic"], topic);
    }
}

/// Checks that an anonymous client, an `anonymous_user` and a browser each get the command that waits in their session.
fn assert_untrusted_sessions_resume(gateway: &Gateway, prefix: &str) {
    let sign = format!(
        "jwt sign --config framegate.toml --subject {prefix}-page --scope subscribe:topic:{prefix}-cmnd.#"
    );
    let (code, token, stderr) = run(&Vec::from_iter(sign.split(' ')), &[], gateway.home());
    assert_eq!(code, Some(0), "{stderr}");
    let session = |name: &str| v3(&format!("{name}-{prefix}")).stored();
    for (listener, connect) in [
        ("mqtt", session("plug")),
        ("devices", session("lamp")),
        ("mqtt", session("page").with_login("jwt", token.trim())),
    ] {
        let mut client = connect.over(tcp(&gateway.address(listener))).expect("CONNACK");
        assert_eq!(client.take().body(), "on");
    }
}

/// Checks a stored session with its messages and subscription, a delayed will, and the retained messages.
fn assert_mqtt_state(gateway: &Gateway, prefix: &str) {
    let mut device = v5(&format!("{prefix}-device")).stored().resume(gateway);
    let mut assert_next = |body: &str, qos: u8| {
        let next = device.take();
        assert_eq!((next.body(), next.qos, next.numbers(SUBSCRIPTION_ID)), (body.to_owned(), qos, vec![7]));
    };
    assert_next("first", 1);
    assert_next("second", 2);
    // A clean start ends the sensor's stored session, which publishes its will.
    let mut sensor = v5(&format!("{prefix}-sensor")).open(gateway);
    assert_next("gone", 1);
    sensor.publish(&message(&format!("{prefix}-mqtt/in/3"), "new"));
    assert_next("new", 1);

    sensor.subscribe(&format!("{prefix}-mqtt/state/+"), 1);
    let retained = sensor.take_all();
    let retained: Vec<_> =
        retained.iter().map(|m| (m.body(), m.retain, m.text(CONTENT_TYPE), m.pair("unit"))).collect();
    assert_eq!(retained, [("retained".to_owned(), true, Some("text/plain"), Some("K"))]);
}

/// Counts the messages of the delayed exchanges with `framegate inspect`, because no protocol shows them.
fn assert_delayed_exchanges_hold_their_messages(gateway: &Gateway, storage: &str) {
    let (_, stdout, stderr) = run(&["inspect", storage, "--json"], &[], gateway.home());
    let report: Value = serde_json::from_str(&stdout).expect(&stderr);
    let shards = std::iter::once(&report).chain(report["other_shards"].as_array().expect("shards"));
    let mut queues = shards.flat_map(|shard| shard["queues"].as_array().expect("queues"));
    let delayed = queues.find(|queue| queue["name"] == "amq.framegate.delayed").expect(&stdout);
    assert_eq!(delayed["messages"], PREFIXES.len());
}

/// Asserts that the server has all the content of the release's main data directory.
pub(crate) fn assert_content(release: Release, gateway: &Gateway) {
    assert_stored_content(release, "data.jsonl", gateway, "data");
}

/// Asserts the content that the recording `replies` describes. `storage` is the argument of `inspect`.
pub(crate) fn assert_stored_content(release: Release, replies: &str, gateway: &Gateway, storage: &str) {
    assert_delayed_exchanges_hold_their_messages(gateway, storage);
    assert_recorded_replies(release, replies, gateway);
    for prefix in PREFIXES {
        assert_amqp_messages(gateway, prefix);
        assert_paused_webhook_resumes(gateway, prefix);
        if release >= V0_1_2 {
            assert_mqtt_state(gateway, prefix);
        }
        if release >= V0_1_3 {
            assert_pattern_webhook_resumes(gateway, &format!("{prefix}.rooms.*"));
        }
        if release >= V0_1_4 {
            // The grant is from `read:topic:PREFIX.rooms.*`, in which `*` also matched dots.
            assert_pattern_webhook_resumes(gateway, &format!("{prefix}.rooms.*.staff"));
            assert_untrusted_sessions_resume(gateway, prefix);
        }
    }
}
