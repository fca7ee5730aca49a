//! The URLs and topics of bridges, TLS, and imported bridges.

use harness::gateway::run;
use harness::peers::mqtt::*;
use serde_json::json;

use super::super::{start, subscriber};
use super::{add_in, add_out, url, wait_for, wait_for_error};
use crate::tls::authority::{Authority, tls_setting};

#[test]
fn an_invalid_bridge_is_refused_without_its_password() {
    let site = start("");
    let url = "mqtt://ann:hunter2@127.0.0.1:1";
    for (from, to, suffix, reason) in [
        ("topic:a.#", "topic:b.*", "", "only before its first wildcard"),
        ("topic:a.#.b", "topic:c", "", "misplaced wildcard"),
        ("topic:a/+/b", "topic:c", "", "* in place of +"),
        ("topic:a/#", "topic:c", "", "wildcard"),
        ("queue:a", "topic:b", "", "a bridge connects topics"),
        ("topic:a", "exchange:b", "", "a bridge connects topics"),
        ("topic:a", "topic:b", "/vhost", "expected no path"),
        ("topic:a", "topic:b", "?qos=2", "expected 0 or 1"),
        ("topic:a", "topic:b", "?rate_limit=0", "1 to 1000000 messages per second"),
        ("topic:a", "topic:b", "?version=4", "5, 3.1.1 or 3.1"),
        ("topic:a", "topic:b", "?client_id=", "1 to 200 bytes"),
        ("topic:a", "topic:b", "?state_topic=a/%2B", "invalid state_topic"),
        ("topic:a", "topic:b", "?cacertfile=ca.pem", "need mqtts://"),
        ("topic:a", "topic:b", "?keepalive=5", "unknown parameter 'keepalive'"),
    ] {
        let route = json!({"from": from, "to": to, "to_url": format!("{url}{suffix}")});
        let (status, reply) = site.admin().call("POST /routes", &route);
        let reply = reply.to_string();
        assert!(status == 400 && reply.contains(reason) && !reply.contains("hunter2"), "{route}: {reply}");
    }
    for (route, reason) in [
        (json!({"from_url": url, "to_url": url}), "own vhost"),
        (json!({"from_url": url, "prefetch": 5}), "only an outgoing bridge"),
        (json!({"to_url": "tcp://127.0.0.1:1"}), "a bridge takes mqtt:// or mqtts://"),
    ] {
        let mut route = route;
        route["from"] = "topic:a".into();
        route["to"] = "topic:b".into();
        site.admin().fails("POST /routes", route, 400, reason);
    }
}

#[test]
fn a_route_with_the_same_client_id_but_other_settings_waits() {
    let [site, cloud] = [start(""), start("")];
    add_in(&site, "a", "a", &url(&cloud, "version=3.1.1"));
    add_out(&site, "b", "b", &url(&cloud, ""));
    wait_for_error(&site, "out", "the route \"in\" connects with the same client id");
    let mut at_cloud = subscriber(&cloud, &v5(""), "b", 1);
    v5("").open(&site).publish(&message("b", "waited"));
    site.admin().delete("/routes/in");
    assert_eq!(at_cloud.take().body(), "waited");
}

#[test]
fn tls_verifies_the_broker_and_presents_a_client_certificate() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [ours, other] = ["ours", "other"].map(|name| Authority::new(dir.path(), name));
    let cloud = start(&format!(
        "auth.any_certificate = true\nauth.topic_rules = ['write t']\n[listeners.mqtts]\naddr = '127.0.0.1:0'\ntls = {}\n",
        tls_setting(&ours.certify("server"), Some(&ours.file))
    ));
    let site = start("");
    let own = ours.certify("site1");
    let url = |authority: &Authority| {
        let [authority, certificate, key] =
            [&authority.file, &own.certificate, &own.key].map(|path| path.display());
        format!(
            "mqtts://{}?cacertfile={authority}&certfile={certificate}&keyfile={key}",
            cloud.address("mqtts")
        )
    };
    add_out(&site, "t", "t", &url(&other));
    wait_for_error(&site, "out", "target: TLS: invalid peer certificate");
    site.admin().delete("/routes/out");
    add_out(&site, "t", "t", &url(&ours));
    v5("").open(&site).publish(&message("t", "1"));
    wait_for(&site, "out", "forwarded", 1);
}

#[test]
fn connection_blocks_become_routes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let conf = "listener 1883 127.0.0.1\nallow_anonymous true\n\
        connection aws\naddress iot.example.org:8883 spare.example.org\nremote_clientid site1\n\
        remote_username a@b\nremote_password p/w\nnotifications false\ncleansession true\nbridge_cafile /certs/ca.pem\n\
        bridge_protocol_version mqttv50\nbridge_insecure true\n\
        topic tele/# out 1 \"\" site1/\ntopic \"wall panel/+\" both 2 # a comment\ntopic \"\" in 0 local remote\n";
    std::fs::write(dir.path().join("mosquitto.conf"), conf).expect("the configuration");
    let (code, config, warnings) = run(&["import", "mosquitto", "mosquitto.conf"], &[], dir.path());
    assert_eq!(code, Some(0), "{warnings}");
    for text in ["only the first address", "bridge_insecure is not imported", "QoS 1 in place of 2"] {
        assert!(warnings.contains(text), "{warnings}");
    }
    let url = "mqtts://a%40b:p%2Fw@iot.example.org:8883?version=5&clean_session=true&client_id=site1&cacertfile=/certs/ca.pem";
    let [qos_0, qos_1] = [0, 1].map(|qos| format!("{url}&qos={qos}"));
    let panel = "topic:wall panel.*";
    let routes = [
        ["aws-out", "topic:tele.#", "topic:site1.tele.#", &format!("to_url = {qos_1:?}")],
        ["aws-out-2", panel, panel, &format!("to_url = {qos_1:?}")],
        ["aws-in", panel, panel, &format!("from_url = {qos_1:?}")],
        ["aws-in-2", "topic:remote", "topic:local", &format!("from_url = {qos_0:?}")],
    ];
    let tables: Vec<&str> = config.split("[[routes]]").skip(1).collect();
    assert_eq!(tables.len(), routes.len(), "{config}");
    for (table, [name, from, to, url]) in tables.into_iter().zip(routes) {
        let lines =
            [format!("name = {name:?}"), format!("from = {from:?}"), format!("to = {to:?}"), url.to_owned()];
        assert!(lines.iter().all(|line| table.contains(line)), "{lines:?} in {table}");
    }
}
