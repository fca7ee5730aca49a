//! One topic per user.

use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

const USERS: &str = "
[auth]
anonymous_read = ['public.#']
[[auth.tokens]]
name = 'backend'
token = 'backend'
tags = ['administrator']
permissions = [{ configure = '.*', write = '.*', read = '.*' }]
[[auth.tokens]]
name = 'reader'
token = 'reader'
permissions = [{ configure = '', write = '', read = '.*' }]
[[auth.tokens]]
name = 'chatter'
token = 'chatter'
permissions = [{ configure = '', write = '.*', read = '.*' }]
";
const BACKEND: [(&str, &str); 2] =
    [("Authorization", "Bearer backend"), ("Content-Type", "application/json")];

fn topic_count(gateway: &Gateway) -> Value {
    gateway.admin().headers(&BACKEND).fetch("/topics?max=1").json()["total"].clone()
}

/// Returns the data and the cursor of the next event. A loss notice fails the test.
fn next_event(stream: &mut Sse) -> (Value, String) {
    loop {
        let event = stream.next_event();
        let json = event.json();
        assert_eq!(json.get("lost"), None, "{json}");
        if json.get("specversion").is_some() {
            return (json["data"].clone(), event.id);
        }
    }
}

#[test]
fn default_limit_leaves_room_beyond_ten_thousand_topics() {
    let gateway = Gateway::start_with(Options::default().config(USERS));
    for stream in 0..101 {
        let topics: Vec<_> = (0..100).map(|n| format!("topic=users.{stream}.{n}")).collect();
        drop(gateway.http().token("reader").subscribe(&topics.join("&")));
    }
    // A subscription does not wait until its topics are durable, but a later publish does.
    assert_eq!(gateway.http().headers(&BACKEND).publish_json("users.0.0", &json!("x")).status, 202);
    let gateway = gateway.kill_and_restart();
    assert_eq!(gateway.http().headers(&BACKEND).publish_json("users.new", &json!("x")).status, 202);
    assert!(topic_count(&gateway).as_u64() > Some(10_000));
}

#[test]
fn subscribers_cannot_use_up_the_limit_and_a_refusal_is_reported() {
    let gateway = Gateway::start_with(Options::default().config(USERS).config("[limits]\ntopics_max = 4\n"));
    let mut anonymous = Sse::open(&gateway.address("http"), "topic=public.news", &[]);
    assert_eq!(topic_count(&gateway), 0);
    let _streams = ["reader", "chatter"].map(|user| {
        let topics: Vec<_> = (0..10).map(|n| format!("topic={user}.{n}")).collect();
        gateway.http().token(user).subscribe(&topics.join("&"))
    });
    let mut waiting = gateway.http().token("reader").subscribe("topic=users.ann");
    assert_eq!(topic_count(&gateway), 2);

    assert_eq!(
        ["public.news", "users.ann", "a", "b"].map(|topic| gateway
            .http()
            .headers(&BACKEND)
            .publish_json(topic, &json!("first"))
            .status),
        [202; 4]
    );
    assert_eq!(next_event(&mut anonymous).0, "first");
    let (data, cursor) = next_event(&mut waiting);
    assert_eq!(data, "first");
    assert_eq!(gateway.http().headers(&BACKEND).publish_json("users.ann", &json!("second")).status, 202);
    let gateway = gateway.kill_and_restart();
    let headers = [("Authorization", "Bearer reader"), ("Last-Event-ID", cursor.as_str())];
    assert_eq!(next_event(&mut Sse::open(&gateway.address("http"), "topic=users.ann", &headers)).0, "second");

    assert_eq!(gateway.http().headers(&BACKEND).publish_json("c", &json!("x")).status, 429);
    wait_until("a warning", || gateway.log().contains("topics per vhost").then_some(()));
    let url = gateway.address("http");
    let env = [("FRAMEGATE_URL", url.as_str()), ("FRAMEGATE_TOKEN", "backend")];
    let (_, output, errors) = harness::gateway::run(&["status"], &env, gateway.home());
    assert!(output.contains("1 (topics per vhost)"), "{output}{errors}");
}
