//! A resume is reported as exact only if nothing was missed.

use std::collections::BTreeSet;

use harness::sse::Sse;
use harness::{Gateway, Options};
use serde_json::Value;

use super::{copy_dir, publish, publisher, stop, text_event};

/// Resumes a stream at `cursor` and checks that `x-framegate-resume` is `expected`: `exact` or `gap`. A gap
/// must also produce a loss notice.
#[track_caller]
fn resume(gateway: &Gateway, topic: &str, cursor: &str, expected: &str) -> Sse {
    let mut stream =
        Sse::open(&gateway.address("http"), &format!("topic={topic}"), &[("Last-Event-ID", cursor)]);
    assert_eq!(stream.header("x-framegate-resume"), Some(expected), "{topic}");
    if expected == "gap" {
        let notice = stream.try_next().expect("stream should be open").expect("a notice").json();
        assert!(notice["lost"] == true && notice["requested"] == cursor, "{notice}");
    }
    stream
}

#[test]
fn cursor_newer_than_a_restored_backup_gets_a_loss_notice() {
    let mut gateway = Gateway::start();
    let shared = gateway.http().publish("t", &text_event("shared")).cursor();
    stop(&mut gateway);
    let data = gateway.home().join("data");
    let backup = gateway.home().join("backup");
    copy_dir(&data, &backup);
    let mut gateway = gateway.kill_and_restart();
    let abandoned = gateway.http().publish("t", &text_event("abandoned")).cursor();
    gateway.kill();
    copy_dir(&backup, &data);
    let gateway = gateway.kill_and_restart();
    let cursors = ["a", "b", "c", "d"].map(|text| gateway.http().publish("t", &text_event(text)).cursor());

    let mut stream = resume(&gateway, "t", &abandoned, "gap");
    for text in ["shared", "a", "b", "c", "d"] {
        assert_eq!(stream.next_event().json()["data"], text);
    }
    let gateway = gateway.kill_and_restart();
    assert_eq!(resume(&gateway, "t", &shared, "exact").next_event().id, cursors[0]);
    assert_eq!(resume(&gateway, "t", &cursors[0], "exact").next_event().id, cursors[1]);
}

#[test]
fn a_missed_unretained_event_gets_a_loss_notice() {
    let gateway = Gateway::start().restart();
    let mut amqp = publisher(&gateway, "/");
    let mut stream = Sse::open(&gateway.address("http"), "topic=z.*", &[]);
    publish(&mut amqp, "amq.topic", "z.a", b"1");
    let cursor = stream.next_event().id;
    drop(stream);
    publish(&mut amqp, "amq.topic", "unwatched.a", b"other");
    resume(&gateway, "z.*", &cursor, "exact");
    publish(&mut amqp, "amq.topic", "z.a", b"2");
    gateway.http().publish("z.b", &text_event("retained"));
    drop(amqp);

    let check = |gateway: &Gateway| {
        assert_eq!(resume(gateway, "z.*", &cursor, "gap").next_event().json()["data"], "retained");
        resume(gateway, "unwatched.*", &cursor, "gap");
        resume(gateway, "z.b", &cursor, "exact");
        resume(gateway, "quiet.*", &cursor, "exact");
    };
    check(&gateway);
    let gateway =
        gateway.kill_and_restart_with(Options::default().config("[limits]\nsnapshot_every_ms = 20\n"));
    check(&gateway);
    harness::wait_until("a snapshot", || (gateway.metric("framegate_snapshots_total") > 0.0).then_some(()));
    check(&gateway.kill_and_restart());
}

#[test]
fn events_deleted_with_their_topic_get_a_loss_notice() {
    let gateway = Gateway::start();
    let [first, last] = ["1", "2"].map(|text| gateway.http().publish("d.a", &text_event(text)).cursor());
    let response = gateway.admin().send("DELETE /topics/d.a", &Value::Null);
    assert!(response.status < 300, "{}", response.text());
    for topic in ["d.*", "d.a"] {
        resume(&gateway, topic, &first, "gap");
        resume(&gateway, topic, &last, "exact");
    }
}

#[test]
fn loss_notices_cover_only_the_topics_that_the_subscriber_may_read() {
    const CONFIG: &str = r#"
[auth]
allow_anonymous = true
[[auth.users]]
name = "guest"
password = "guest"
permissions = [{ vhost = "/", write = ".*" }]
[[auth.tokens]]
name = "tenant"
token = "tenant-token"
permissions = [{ vhost = "/", read = 'own\..*' }]
"#;
    let gateway = Gateway::start_with(Options::default().config(CONFIG)).restart();
    let cursor = gateway.http().publish("own.start", &text_event("start")).cursor();
    let mut amqp = publisher(&gateway, "/");
    for name in ["own.a", "other.b"] {
        publish(&mut amqp, "amq.topic", &format!("{name}.unretained"), b"1");
        gateway.http().publish(&format!("{name}.deleted"), &text_event("1"));
        let path = format!("/admin/v1/topics/{name}.deleted");
        let response = gateway.http().send_bytes(&format!("DELETE {path}"), b"");
        assert!(response.status < 300, "{}", response.text());
    }
    drop(amqp);

    let check = |gateway: &Gateway| {
        let headers = [("Authorization", "Bearer tenant-token"), ("Last-Event-ID", cursor.as_str())];
        for cause in ["unretained", "deleted"] {
            resume(gateway, &format!("*.b.{cause}"), &cursor, "gap");
            for (word, expected) in [("a", "gap"), ("b", "exact"), ("*", "gap")] {
                let query = format!("topic=*.{word}.{cause}");
                let stream = Sse::open(&gateway.address("http"), &query, &headers);
                assert_eq!(stream.header("x-framegate-resume"), Some(expected), "{query}");
            }
        }
    };
    check(&gateway);
    check(&gateway.kill_and_restart());
}

#[test]
fn unretained_events_have_distinct_ids_across_restarts() {
    let mut gateway = Gateway::start();
    let mut ids = BTreeSet::new();
    for _ in 0..2 {
        let mut stream = Sse::open(&gateway.address("http"), "topic=l.*", &[]);
        let mut amqp = publisher(&gateway, "/");
        for _ in 0..5 {
            publish(&mut amqp, "amq.topic", "l.a", b"same");
            ids.insert(stream.next_event().json()["id"].to_string());
        }
        gateway = gateway.kill_and_restart();
    }
    assert_eq!(ids.len(), 10, "{ids:?}");
}
