//! Retained messages and the history of devices, as pages and HTTP clients see them.

use std::collections::BTreeSet;

use harness::Gateway;
use harness::peers::mqtt::{message, v3, v5};
use harness::sse::{Event, Sse};
use harness::websocket::Ws;
use serde_json::{Value, json};

use super::{numbers, start, subscriber};

fn open(gateway: &Gateway, query: &str, headers: &[(&str, &str)]) -> Sse {
    Sse::open(&gateway.address("http"), &format!("{query}&from=last_per_topic&live=true"), headers)
}

/// Opens a stream of last values, and returns the events that precede the live ones.
fn last_values(gateway: &Gateway, query: &str) -> Vec<Event> {
    until_live(&mut open(gateway, query, &[]))
}

/// Reconnects as `EventSource` does, and returns the events between the loss notice and the live ones.
fn after_loss(gateway: &Gateway, query: &str, cursor: &str) -> Vec<Event> {
    let mut stream = open(gateway, query, &[("Last-Event-ID", cursor)]);
    let notice = stream.try_next().expect("a readable stream").expect("an open stream").json();
    assert_eq!((&notice["lost"], &notice["requested"]), (&json!(true), &json!(cursor)));
    until_live(&mut stream)
}

fn until_live(stream: &mut Sse) -> Vec<Event> {
    let mut events = Vec::new();
    loop {
        let event = stream.try_next().expect("a readable stream").expect("an open stream");
        assert!(event.json().get("lost").is_none(), "{event:?}");
        if event.name != "framegate" {
            events.push(event);
        } else if event.json()["live"] == true {
            return events;
        }
    }
}

fn data(events: &[Event]) -> Vec<Value> {
    events.iter().map(|event| event.json()["data"].clone()).collect()
}

#[test]
fn last_values_include_thousands_of_retained_messages_after_a_kill() {
    let gateway = start("");
    // More names than the server examines for one page.
    let names: Vec<_> = numbers(10_000..14_200).iter().map(|number| format!("n{number}")).collect();
    let mut device = v5("").open(&gateway);
    let retain = |name: &String| message(&format!("t/{name}/v"), name).retained().with_qos(0).encode(true);
    for chunk in names.chunks(100) {
        device.write(&chunk.iter().flat_map(retain).collect::<Vec<_>>());
        device.publish(&message("t/z/w", "last").retained());
    }
    let gateway = gateway.kill_and_restart();

    let events = last_values(&gateway, "topic=t.*.v&topic=t.n10001.*");
    assert_eq!(data(&events), names);
    assert_eq!(events.iter().map(|event| &event.id).collect::<BTreeSet<_>>().len(), names.len());
    assert_eq!(data(&last_values(&gateway, "topic=t.*.w")), ["last"]);
    // A page that reconnects in the middle starts again.
    assert_eq!(data(&after_loss(&gateway, "topic=t.*.v", &events[300].id)), names);

    let mut socket = Ws::connect(&gateway.address("http"));
    socket.call(json!({"op": "subscribe", "sub": "s", "topic": "t.*.v", "from": "last_per_topic"}));
    v3("").open(&gateway).publish(&message("t/n10000/v", "live"));
    for expected in names.iter().map(String::as_str).chain(["live"]) {
        assert_eq!(socket.message()["event"]["data"], expected);
    }

    for (query, topic, more) in
        [("after=t.n10000.v&max=1", "t.n10001.v", true), ("topic=t.*.w", "t.z.w", false)]
    {
        let page = gateway.admin().get(&format!("/retained?{query}"));
        assert_eq!((&page["messages"][0]["topic"], &page["more"]), (&json!(topic), &json!(more)));
    }
}

#[test]
fn subscriber_that_missed_a_value_receives_the_last_values_again() {
    let gateway = start("");
    let mut device = v3("").open(&gateway);
    device.publish(&message("sensors/lamp", "ON").retained());
    let mut page = open(&gateway, "topic=sensors.*", &[]);
    assert_eq!(data(&until_live(&mut page)), ["ON"]);
    device.publish(&message("sensors/garage", "CLOSED").retained());
    let cursor = page.next_event().id;
    drop(page);
    device.publish(&message("sensors/garage", "OPEN").retained());

    let reconnect = |gateway: &Gateway| {
        assert_eq!(data(&after_loss(gateway, "topic=sensors.*", &cursor)), ["OPEN", "ON"]);
        let mut socket = Ws::connect(&gateway.address("http"));
        let response = socket.call(json!({
            "op": "subscribe", "sub": "s", "topic": "sensors.*", "from": "last_per_topic", "after": cursor,
        }));
        assert_eq!(response["lost"], true, "{response}");
        assert_eq!([(); 2].map(|()| socket.message()["event"]["data"].clone()), ["OPEN", "ON"]);
        // A second disconnection, before the first value, skips none.
        let start = response["cursor"].as_str().expect("a cursor");
        assert_eq!(data(&after_loss(gateway, "topic=sensors.*", start)), ["OPEN", "ON"]);
    };
    reconnect(&gateway);
    reconnect(&gateway.kill_and_restart());
}

#[test]
fn resuming_after_a_loss_neither_skips_nor_repeats_a_stored_event() {
    let gateway = start("protocols.mqtt.history_topics = ['home/stored/#']");
    let mut device = v3("").open(&gateway);
    let mut page = open(&gateway, "topic=home.%23", &[]);
    assert!(until_live(&mut page).is_empty());
    device.publish(&message("home/stored/lamp", "seen"));
    let cursor = page.next_event().id;
    drop(page);
    device.publish(&message("home/stored/door", "first"));
    device.publish(&message("home/garage", "OPEN").retained());
    device.publish(&message("home/stored/door", "second"));

    assert_eq!(data(&after_loss(&gateway, "topic=home.%23", &cursor)), ["OPEN", "first", "second"]);
}

#[test]
fn http_sets_and_clears_the_retained_message_of_a_topic() {
    let gateway = start("");
    let post = |path: &str, body: &str| {
        let headers = [("Content-Type", "text/plain")];
        gateway.http().headers(&headers).send_bytes(&format!("POST {path}"), body.as_bytes()).status
    };
    let retained = || subscriber(&gateway, &v5(""), "plugs/#", 1).bodies();
    assert_eq!(post("/v1/topics/plugs.desk/events?type=state&retain=true", "ON"), 202);
    assert_eq!(post("/v1/topics/plugs.desk/events?type=state", "newer"), 202);
    assert_eq!(retained(), ["ON"]);
    assert_eq!(data(&last_values(&gateway, "topic=plugs.*")), ["newer"]);
    assert_eq!(post("/v1/topics/plugs.desk/events?type=state&retain=true&ephemeral=true", "x"), 400);
    assert_eq!(post("/v1/exchanges/amq.topic/events?key=plugs.desk&type=state&retain=true", "x"), 400);

    gateway.admin().delete("/topics/plugs.desk");
    assert_eq!(data(&last_values(&gateway, "topic=plugs.*")), ["ON"]);
    assert_eq!(post("/v1/topics/plugs.desk/events?type=state&retain=true", ""), 202);
    assert!(retained().is_empty());
    assert!(last_values(&gateway, "topic=plugs.*").is_empty());
}

#[test]
fn existing_topic_stores_qos_0_but_a_publish_creates_no_topic() {
    let gateway = start("");
    let created = gateway.http().publish_bytes("sensors.old", b"1");
    assert_eq!(created.status, 202);
    let mut live = Sse::open(&gateway.address("http"), "topic=sensors.*", &[]);
    let mut device = v3("").open(&gateway);
    for (topic, reading) in [("sensors/new", 2), ("sensors/old", 3)] {
        device.send(&message(topic, reading.to_string()).with_qos(0));
        assert_eq!(live.next_event().json()["data"], reading);
    }
    assert_eq!(data(&last_values(&gateway, "topic=sensors.*")), [3]);
}

#[test]
fn settings_of_the_dashboard_recipe_keep_the_history_of_a_new_sensor() {
    let recipes = include_str!("../../../docs/guides/recipes.md");
    let settings = &recipes[recipes.find("[protocols.mqtt]").expect("the recipe's settings")..];
    let (settings, _) = settings.split_once("```").expect("the end of the block");
    let gateway = start(&format!(
        r"{settings}
        [[auth.users]]
        name = 'device'
        password = 'device'
        permissions = [{{ vhost = '/', write = '^amq\.topic$' }}]
        [[auth.tokens]]
        name = 'page'
        token = 'the-token-of-the-page'
        permissions = [{{ vhost = '/', read = '^(sensors|other)\..*$' }}]
        "
    ));
    let mut device = v3("").with_login("device", "device").open(&gateway);
    device.publish(&message("secret/door", "hidden").retained());
    device.publish(&message("other/door", "OPEN").retained());
    device.publish(&message("other/bell", "passing"));
    device.publish(&message("sensors/lamp", "DIM").retained());
    device.publish(&message("sensors/plug", "ON"));
    let events = last_values(&gateway, "topic=%23&access_token=the-token-of-the-page");
    assert_eq!(data(&events), ["OPEN", "DIM", "ON"]);

    device.publish(&message("sensors/plug", "OFF"));
    device.publish(&message("sensors/plug", "ON"));
    let resumed = format!("topic=sensors.*&access_token=the-token-of-the-page&lastEventId={}", events[2].id);
    assert_eq!(data(&last_values(&gateway, &resumed)), ["OFF", "ON"]);
}
