//! The client id in log lines, and the values under `$SYS/broker/`.

use std::time::Duration;

use framegate_adaptor_api::Serve;
use framegate_adaptor_api::broker::{Effect, Reply};
use framegate_adaptor_api::internal::protocols;
use framegate_adaptor_api::testing::{SessionScript, session_context};
use harness::amqp_spec::PERSISTENT;
use harness::peers::amqp::Amqp;
use harness::peers::mqtt::*;

use super::permissions::USERS;
use super::{NONE, VERSIONS, expect_log_line, start, subscriber};

const CONNECTED: &str = "$SYS/broker/clients/connected";

#[test]
fn log_lines_name_the_client_id() {
    let gateway = start(USERS);
    let connect = v5("plug.1").with_login("ann", "ann");
    let mut first = connect.open(&gateway);
    let mut second = Connect { keep_alive: 1, ..connect.clone() }.open(&gateway);
    assert_eq!([first.closed().code, second.closed().code], [0x8e, 0x8d]);
    drop((first, second));
    assert_eq!(connect.with_login("ann", "wrong").code(&gateway), 0x86);
    for [level, text] in [
        ["INFO", "connection opened"],
        ["INFO", "connection closed"],
        ["WARN", "no packet for"],
        ["WARN", "login failed"],
    ] {
        expect_log_line(&gateway, &[level, text, "client_id=\"plug.1\""]);
    }
}

#[test]
fn subscriber_of_system_topics_gets_the_values_of_its_vhost() {
    let gateway = start("vhosts = ['/', 'other']");
    let _elsewhere = v5("").with_login("other:", "").open(&gateway);
    let mut bystander = subscriber(&gateway, &v5(""), "#", 0);
    for version in VERSIONS {
        let values = subscriber(&gateway, &version(""), "$SYS/#", 1).take_all();
        let topics: Vec<_> =
            values.iter().filter(|value| value.retain).map(|value| value.topic.as_str()).collect();
        assert_eq!(topics, ["$SYS/broker/version", "$SYS/broker/uptime", CONNECTED]);
        assert!(values[0].body().starts_with("framegate version 0."), "{values:?}");
        assert!(values[1].body().ends_with(" seconds"), "{values:?}");
    }
    assert_eq!(bystander.bodies(), NONE);
    harness::wait_until("the others to leave", || {
        bystander.subscribe(CONNECTED, 0);
        (bystander.bodies() == ["1"]).then_some(())
    });
    assert_eq!(subscriber(&gateway, &v5(""), CONNECTED, 0).take().body(), "2");
}

#[test]
fn system_topics_need_a_read_permission() {
    let gateway = start(USERS);
    let mut ann = subscriber(&gateway, &v5("").with_login("ann", "ann"), "$SYS/#", 0);
    ann.write(&[0xc0, 0]);
    ann.expect(PINGRESP);
}

#[test]
fn system_topics_are_updated_every_ten_seconds() {
    let plugins = protocols().expect("protocols");
    let mount = plugins.iter().flat_map(|plugin| plugin.mounts).find(|mount| mount.name == "mqtt");
    let Some(Serve::Stream(open)) = mount.map(|mount| mount.serve) else { panic!("no TCP mount") };
    let mut script =
        SessionScript::new(open(&session_context("mqtt", serde_json::Value::Null).expect("a context")));
    for packet in [v3("c").encode(), framed(0x82, &[&[0, 1], &string(CONNECTED), &[0]])] {
        script.feed(&packet);
        let (id, _) = script.store_requests.pop().expect("a request");
        script.effect(Effect::Reply(id, Ok(Reply::Done)));
    }
    script.take_output();
    let update = message(CONNECTED, "1").with_qos(0).encode(false);
    for (now, wait, count) in [(9, 1, 0), (10, 10, 1), (11, 9, 0), (20, 10, 1)] {
        assert_eq!(script.tick(Duration::from_secs(now)), Some(Duration::from_secs(wait)));
        assert_eq!(script.take_output(), update.repeat(count), "{now} s");
    }
}

#[test]
fn clients_cannot_forge_system_topics_but_a_bridge_reports_its_state() {
    let gateway = start("");
    let mut watcher = subscriber(&gateway, &v5(""), "$SYS/broker/+/+/+", 1);
    let forged = message("$SYS/broker/load/sockets/1min", "forged");
    let mut client = v5("").with_will(forged.clone()).open(&gateway);
    assert_eq!(client.try_publish(&forged).expect_err("refused").code, 0x87);
    client.publish(&forged.with_qos(0));
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.publish(1, "amq.topic", "$SYS.broker.load.sockets.1min", 0, PERSISTENT, b"forged");
    amqp.declare("flushed");
    client.publish(&message("$SYS/broker/connection/host.bridge/state", "1").retained());
    assert_eq!(watcher.bodies(), ["1"]);
    assert_eq!(gateway.metric("framegate_mqtt_dropped_forbidden_total"), 2.0);
}
