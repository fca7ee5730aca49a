//! Subscriptions that start with the last event of each topic, and the options that only topics have.

use harness::Options;
use serde_json::{Value, json};

use super::streams::{EVERYTHING, Site, control, jwt, note};

#[test]
fn last_events_of_readable_topics_precede_live_events() {
    let mut site = Site::start(Options::default());
    for (topic, id) in [("m.a", "a1"), ("m.b", "b1"), ("m.a", "a2"), ("m.secret", "s1"), ("other", "o1")] {
        site.http().publish(topic, &note(id, &Value::Null));
    }
    site.gateway = site.gateway.kill_and_restart();
    site.address = site.gateway.address("http");
    let token = jwt("ann", "read:topic:m.a read:topic:m.b");
    let mut stream = site.stream("topic=m.*&from=last_per_topic&live=true", &token);
    let start = control(&mut stream, "subscribed").expect("a start cursor").id;
    let last = [(); 3].map(|()| stream.try_next().unwrap().unwrap());
    assert_eq!([&last[0].json()["id"], &last[1].json()["id"]], ["b1", "a2"]);
    assert_eq!(last[2].json(), json!({"live": true}));
    let mut socket = site.socket(&token);
    let response =
        socket.call(json!({"op": "subscribe", "sub": "s", "topic": "m.*", "from": "last_per_topic"}));
    assert_eq!((&response["op"], &response["lost"]), (&json!("ok"), &json!(false)), "{response}");
    site.http().publish("m.b", &note("b2", &Value::Null));
    assert_eq!(stream.next_event().json()["id"], "b2");
    assert_eq!([(); 3].map(|()| socket.message()["event"]["id"].clone()), ["b1", "a2", "b2"]);

    // A browser repeats the URL when it reconnects, with its last id.
    for cursor in [&start, &last[0].id] {
        let mut resumed = site.stream(&format!("topic=m.*&from=last_per_topic&lastEventId={cursor}"), &token);
        let ids = std::iter::repeat_with(|| resumed.next_event().json()["id"].clone());
        let ids: Vec<_> = ids.take_while(|id| id != "b2").collect();
        assert_eq!(ids.last(), Some(&json!("a2")));
    }
}

#[test]
fn options_of_topics_are_refused_elsewhere() {
    let site = Site::start(Options::default());
    let token = jwt("ann", EVERYTHING);
    for query in [
        "topic=t&group=g&from=last_per_topic&ack=auto",
        "topic=t&group=g&presence=true&ack=auto",
        "queue=work&presence=true&ack=auto",
        "queue=work&from=last_per_topic&ack=auto",
        "topic=t.*&presence=true",
        "topic=t&presence=yes",
    ] {
        assert_eq!(site.stream(query, &token).status, 400, "{query}");
    }
    let mut socket = site.socket(&token);
    for mut subscribe in [
        json!({"topic": "t", "group": "g", "from": "last_per_topic"}),
        json!({"queue": "work", "presence": true}),
        json!({"topic": "t.*", "presence": true}),
    ] {
        subscribe["op"] = "subscribe".into();
        subscribe["sub"] = "s".into();
        subscribe["ack"] = "auto".into();
        assert_eq!(socket.call(subscribe.clone())["status"], 400, "{subscribe}");
    }
}
