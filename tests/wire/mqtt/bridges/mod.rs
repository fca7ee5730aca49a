//! Routes to and from another MQTT broker. That broker is a second framegate, or a mock.

mod failures;
mod mock;
mod progress;
mod seeded;
mod settings;

use harness::peers::mqtt::*;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::{NONE, start, subscriber};

fn url(remote: &Gateway, query: &str) -> String {
    format!("mqtt://{}?{query}", remote.address("mqtt"))
}

fn add_out(gateway: &Gateway, from: &str, to: &str, url: &str) {
    let route =
        json!({"name": "out", "from": format!("topic:{from}"), "to": format!("topic:{to}"), "to_url": url});
    gateway.admin().post("/routes", route);
}

fn add_in(gateway: &Gateway, from: &str, to: &str, url: &str) -> Value {
    let route =
        json!({"name": "in", "from": format!("topic:{from}"), "to": format!("topic:{to}"), "from_url": url});
    gateway.admin().post("/routes", route)
}

fn wait_for(gateway: &Gateway, route: &str, member: &str, value: impl Into<Value>) -> Value {
    let value = value.into();
    wait_until(&format!("{member} {value} of the route {route}"), || {
        Some(gateway.admin().get(&format!("/routes/{route}"))).filter(|route| route[member] == value)
    })
}

fn wait_for_error(gateway: &Gateway, route: &str, text: &str) {
    wait_until(&format!("the error {text:?}"), || {
        let route = gateway.admin().get(&format!("/routes/{route}"));
        (route["error"].as_str()?.contains(text) && route["state"] == "blocked").then_some(())
    });
}

fn wait_for_problem(gateway: &Gateway, reason: &str) -> Value {
    wait_until(&format!("the problem {reason}"), || {
        let problems = gateway.admin().get("/problems");
        problems["problems"].as_array()?.iter().find(|problem| problem["reason"] == reason).cloned()
    })
}

/// Returns the sorted bodies of the messages that a route has set aside.
fn refused(gateway: &Gateway, route: &str) -> Vec<String> {
    let page = gateway.admin().get(&format!("/queues/{route}.refused/messages"));
    let messages = page["messages"].as_array().expect("a list").iter();
    let mut bodies =
        Vec::from_iter(messages.map(|message| message["data"].as_str().expect("text").to_owned()));
    bodies.sort();
    bodies
}

/// Keeps only the last copy of each body, because a bridge repeats messages to restore their order.
fn last_copies(bodies: Vec<String>) -> Vec<String> {
    let mut seen = std::collections::HashSet::new();
    let mut last: Vec<String> = bodies.into_iter().rev().filter(|body| seen.insert(body.clone())).collect();
    last.reverse();
    last
}

/// Returns the topic, payload, QoS and retain flag of the next message.
fn next(client: &mut Mqtt) -> (String, String, u8, bool) {
    let packet = client.take();
    (packet.topic.clone(), packet.body(), packet.qos, packet.retain)
}

fn expected(topic: &str, body: &str, qos: u8, retain: bool) -> (String, String, u8, bool) {
    (topic.to_owned(), body.to_owned(), qos, retain)
}

#[test]
fn messages_cross_both_ways_with_their_prefix_qos_and_retain_flag_and_do_not_echo() {
    for version in ["", "version=3.1.1", "version=3.1"] {
        let [site, cloud] = [start(""), start("")];
        assert_eq!(add_in(&site, "site1.t.#", "t.#", &url(&cloud, version))["state"], "running");
        add_out(&site, "t.#", "site1.t.#", &url(&cloud, version));
        let mut at_site = subscriber(&site, &v5(""), "#", 2 | RETAIN_AS_PUBLISHED);
        let mut at_cloud = subscriber(&cloud, &v5(""), "#", 2 | RETAIN_AS_PUBLISHED);
        let mut device = v5("").open(&site);
        let mut backend = v5("").open(&cloud);
        for (qos, retain) in [(0, false), (1, true), (2, false)] {
            let send = |topic: &str| Packet { retain, ..message(topic, "x").with_qos(qos) };
            device.publish(&send("t/v1.2/up"));
            assert_eq!(next(&mut at_site), expected("t/v1.2/up", "x", qos, retain));
            assert_eq!(
                next(&mut at_cloud),
                expected("site1/t/v1.2/up", "x", qos.min(1), retain),
                "{version}"
            );
            backend.publish(&send("site1/t/down"));
            assert_eq!(next(&mut at_cloud), expected("site1/t/down", "x", qos, retain), "{version}");
            assert_eq!(next(&mut at_site), expected("t/down", "x", qos.min(1), retain), "{version}");
        }
        assert_eq!(wait_for(&site, "out", "pending", 0)["skipped"], 0);
        wait_for(&site, "out", "forwarded", 3);
        wait_for(&site, "in", "forwarded", 3);
        assert_eq!([at_site.bodies(), at_cloud.bodies()], [NONE; 2], "{version}");
        assert_eq!(cloud.admin().get("/sessions")["total"], 3, "the routes share a connection");
    }
}

#[test]
fn properties_cross_and_other_protocols_keep_their_retained_messages() {
    let [site, cloud] = [start(""), start("")];
    let mut device = v5("").open(&site);
    device.publish(&message("t/old", "before").retained());
    let mut at_cloud = subscriber(&cloud, &v5(""), "#", 1 | RETAIN_AS_PUBLISHED);
    // A bridge sends the retained messages from before its backlog, to the millisecond.
    let published = std::time::Instant::now();
    wait_until("the next millisecond", || (published.elapsed().as_millis() > 1).then_some(()));
    add_out(&site, "t.#", "t.#", &url(&cloud, ""));
    assert_eq!(next(&mut at_cloud), expected("t/old", "before", 1, true));

    device.publish(&message("t/a", "1").with_text(CONTENT_TYPE, "text/csv").with_pair("unit", "W"));
    let packet = at_cloud.take();
    assert_eq!((packet.text(CONTENT_TYPE), packet.pair("unit")), (Some("text/csv"), Some("W")));
    for (query, body, retain) in [("", "2", false), ("?retain=true", "3", true), ("?retain=true", "", true)] {
        let http = site.http().header("Content-Type", "text/plain");
        http.send_text(&format!("POST /v1/topics/t.b/events{query}"), body).expect_success();
        assert_eq!(next(&mut at_cloud), expected("t/b", body, 1, retain));
    }
}

#[test]
fn options_lower_the_qos_clear_the_retain_flag_and_report_the_state() {
    let [mut site, cloud] = [start(""), start("")];
    let mut at_site = subscriber(&site, &v5(""), "state/#", 1);
    let mut at_cloud = subscriber(&cloud, &v5(""), "#", 1 | RETAIN_AS_PUBLISHED);
    add_out(
        &site,
        "t.#",
        "all",
        &url(&cloud, "qos=0&retain=false&client_id=site1&state_topic=state/{client_id}"),
    );
    assert_eq!(next(&mut at_cloud), expected("state/site1", "1", 1, true));
    assert_eq!(at_site.take().body(), "1");
    v5("").open(&site).publish(&message("t/a/b", "x").retained());
    assert_eq!(next(&mut at_cloud), expected("all", "x", 0, false));
    site.kill();
    assert_eq!(next(&mut at_cloud), expected("state/site1", "0", 1, true));
}

#[test]
fn a_client_cannot_pose_as_a_bridge_and_a_routed_copy_still_goes_out() {
    let [site, cloud] = [start(""), start("")];
    add_in(&site, "in", "in", &url(&cloud, ""));
    add_out(&site, "#", "back.#", &url(&cloud, ""));
    site.admin().post("/routes", json!({"from": "topic:in", "to": "topic:copy"}));
    let mut at_cloud = subscriber(&cloud, &v5(""), "back/#", 1);
    v5("").open(&cloud).publish(&message("in", "1"));
    assert_eq!(at_cloud.take().topic, "back/copy");

    // The mark is a hash of what a client may know.
    let address: std::net::SocketAddr = cloud.address("mqtt").parse().expect("an address");
    let bytes = [b"127.0.0.1", &address.port().to_be_bytes()[..], b"in"].concat();
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let id = format!("\u{1}bridge {:016x}", bytes.iter().fold(0xcbf2_9ce4_8422_2325, step));
    v5(&id).open(&site).publish(&message("in", "2").retained());
    assert_eq!(at_cloud.take().topic, "back/in");
}

#[test]
fn deleting_an_incoming_route_ends_its_subscription() {
    let [site, cloud] = [start(""), start("")];
    for query in ["", "?force=true"] {
        add_in(&site, "t.#", "t.#", &url(&cloud, "client_id=site1"));
        assert_eq!(cloud.admin().get("/sessions")["sessions"][0]["subscription_count"], 1);
        site.admin().delete(&format!("/routes/in{query}"));
        wait_until("the deletion", || (site.admin().get("/routes")["routes"] == json!([])).then_some(()));
        assert_eq!(cloud.admin().get("/sessions")["sessions"][0]["subscription_count"], 0);
    }
}
