//! Limits and their reason codes.

use harness::peers::mqtt::*;
use harness::wait_until;
use serde_json::json;

use super::permissions::USERS;
use super::{VERSIONS, start, subscriber};

#[test]
fn connack_announces_the_limits() {
    let connack = v5("c").open(&start("")).connack;
    assert_eq!([RECEIVE_MAX, TOPIC_ALIAS_MAX].map(|id| connack.numbers(id)), [[8192], [64]]);
    assert!(connack.numbers(PACKET_SIZE_MAX)[0] > 64 << 20, "{connack:?}");
    assert_eq!(connack.properties.len(), 3, "{connack:?}");
}

#[test]
fn names_have_at_most_255_bytes() {
    let gateway = start("");
    let longest = "t".repeat(255);
    let long = "t".repeat(256);
    let shared = format!("$share/{long}/t");
    for (version, code, refusal) in [(v3(""), 0x80, (0, 0)), (v5(""), 0x8f, (PUBACK, 0x90))] {
        let mut client = version.open(&gateway);
        assert_eq!(
            client.try_subscribe(&[(&long, 0), (&longest, 1), (&shared, 0)], &[]).payload,
            [code, 1, code]
        );
        client.publish(&message(&longest, "x"));
        assert_eq!(client.take().topic, longest);
        let reply = client.try_publish(&message(&long, "x")).expect_err("too long");
        assert_eq!((reply.kind, reply.code), refusal);
    }
}

#[test]
fn reason_string_is_left_out_on_request_or_for_lack_of_room() {
    let gateway = start("");
    for (connect, has_reason) in [
        (v5("c"), true),
        (v5("c").with_number(REQUEST_PROBLEM, 0), false),
        (v5("c").with_number(PACKET_SIZE_MAX, 30), false),
    ] {
        let refusal =
            connect.open(&gateway).try_publish(&message(&"t".repeat(256), "")).expect_err("too long");
        assert_eq!((refusal.code, refusal.reason().contains("longer than 255 bytes")), (0x90, has_reason));
    }
}

#[test]
fn largest_announced_packet_is_accepted_and_a_larger_one_closes_its_connection() {
    let gateway = start("limits.message_bytes_max = 10000");
    let mut bystander = subscriber(&gateway, &v5(""), "t", 1);
    let max = bystander.connack.numbers(PACKET_SIZE_MAX)[0] as usize;
    assert!((9000..=10_000).contains(&max), "{max}");
    let plain = message("t", "");
    let described =
        plain.clone().with_qos(2).retained().with_text(CONTENT_TYPE, "text/plain").with_pair("a", "b");
    for template in [plain, described] {
        // The remaining length grows by one byte.
        let room = max - template.encode(true).len() - 1;
        let mut client = v5("publisher").open(&gateway);
        client.publish(&Packet { payload: vec![7; room], ..template.clone() });
        assert_eq!(bystander.take().payload.len(), room);
        let refusal =
            client.try_publish(&Packet { payload: vec![7; room + 1], ..template }).expect_err("too large");
        assert_eq!((refusal.kind, refusal.code), (DISCONNECT, 0x95));
        assert!(refusal.reason().contains(&(max + 1).to_string()), "{refusal:?}");
    }
}

#[test]
fn control_packets_and_properties_have_at_most_256_kib() {
    let gateway = start("");
    let mut client = v5("").open(&gateway);
    client.write(&[vec![0x82], varint(256 * 1024)].concat());
    assert_eq!(client.closed().code, 0x95);

    let mut bystander = subscriber(&gateway, &v5(""), "t", 1);
    let with_pairs =
        |count: usize| (0..count).fold(message("t", "x"), |m, _| m.with_pair("k", &"v".repeat(65_000)));
    let mut client = v5("").open(&gateway);
    client.publish(&with_pairs(4));
    assert!(bystander.take().properties == with_pairs(4).properties);
    assert_eq!(client.try_publish(&with_pairs(5)).map_err(|refusal| refusal.code), Err(0x95));
}

#[test]
fn too_many_unreleased_messages_close_the_connection() {
    let gateway = start("protocols.mqtt.receive_max = 2");
    let mut client = v5("").open(&gateway);
    assert_eq!(client.connack.numbers(RECEIVE_MAX), [2]);
    for id in [1, 2] {
        client.send(&message("t", "x").with_qos(2).with_id(id));
        client.expect_reply(PUBREC, id);
    }
    client.send(&message("t", "x").with_qos(2).with_id(3));
    assert_eq!(client.closed().code, 0x93);
}

#[test]
fn sessions_have_their_own_limit_of_which_readers_get_half() {
    let gateway = start(
        "protocols.mqtt.sessions_max = 4\nlimits.queues_max = 1\n\
         [[auth.tokens]]\nname = 'r'\ntoken = 'reader'\npermissions = [{ vhost = '/', read = '.*' }]\n\
         [[auth.tokens]]\nname = 'w'\ntoken = 'writer'\n\
         permissions = [{ vhost = '/', configure = '.*', write = '.*' }]",
    );
    let code = |token: &str, id: &str| v5(id).stored().with_login("", token).code(&gateway);
    assert_eq!(["a", "b", "c", "a"].map(|id| code("reader", id)), [0, 0, 0x97, 0]);
    assert_eq!(["c", "d", "e", "d"].map(|id| code("writer", id)), [0, 0, 0x97, 0]);
    assert_eq!(VERSIONS.map(|version| version("").with_login("", "writer").code(&gateway)), [3, 0x97]);
    let mut other = harness::messagex::MessageX::connect(&gateway.address("messagex"));
    other.ok("AUTH", serde_json::json!({"token": "writer"}));
    other.declare("q");

    v5("d").with_login("", "writer").open(&gateway).disconnect();
    wait_until("a free session", || (code("writer", "e") == 0).then_some(()));
}

#[test]
fn subscriptions_of_a_session_are_limited() {
    let gateway = start("");
    let mut client = v5("").open(&gateway);
    let mut subscribe = |filters: Vec<String>| {
        client
            .try_subscribe(&filters.iter().map(|filter| (filter.as_str(), 0)).collect::<Vec<_>>(), &[])
            .payload
    };
    assert_eq!(subscribe((0..1024).map(|index| format!("{index}/+")).collect()), [0; 1024]);
    assert_eq!(subscribe(["w/#", "$share/g/t", "0/+"].map(str::to_owned).into()), [0x97, 0x97, 0]);
    assert!(subscribe((1024..16_384).map(|index| index.to_string()).collect()) == [0; 16_384 - 1024]);
    assert_eq!(["t", "2000"].map(|filter| subscribe(vec![filter.to_owned()])), [[0x97], [0]]);
    client.unsubscribe("0/+");
    client.subscribe("w/#", 0);
}

#[test]
fn retained_messages_have_a_quarter_of_the_index() {
    let gateway = start("limits.index_bytes_max = 1048576");
    let mut client = v5("").open(&gateway);
    let retained = |index: usize| message(&format!("t/{index}"), [7; 50_000]).retained();
    let codes: Vec<_> =
        (0..6).map(|index| client.try_publish(&retained(index)).err().map(|r| r.code)).collect();
    assert_eq!(codes, [None, None, None, None, None, Some(0x97)]);
    client.publish(&retained(0));
    client.publish(&message("t/0", "").retained());
    client.publish(&retained(5));
}

#[test]
fn stored_state_has_an_eighth_of_the_index() {
    // A quarter of that is reserved for the state of deliveries.
    let gateway = start("limits.index_bytes_max = 1048576");
    let with_will = || v5("").with_will(message("wills", [7; 40_000]));
    let mut clients = vec![with_will().open(&gateway), with_will().open(&gateway)];
    assert_eq!(with_will().code(&gateway), 0x97);

    let mut client = v5("c").stored().open(&gateway);
    let mut codes =
        (0..1000).map(|index| client.try_subscribe(&[(&format!("{index:0>250}"), 1)], &[]).payload);
    assert_eq!(codes.find(|codes| *codes != [1]), Some(vec![0x97]));
    clients.remove(0).disconnect();
    wait_until("room for a will", || with_will().try_open(&gateway).ok());
}

#[test]
fn takeover_needs_no_room_in_a_connection_limit() {
    for (route, limit) in [
        ("PUT /admin/v1/users/eve", "connections per user"),
        ("PUT /admin/v1/limits", "connections per vhost"),
    ] {
        let gateway = start(USERS);
        let permissions = json!([{"vhost": "/", "configure": "", "write": ".*", "read": ".*"}]);
        gateway
            .admin()
            .token("root")
            .put("/users/eve", json!({"password": "eve", "permissions": permissions}));
        let eve = |id: &str| v5(id).stored().with_login("eve", "eve");
        eve("offline").open(&gateway).disconnect();
        let mut holder = eve("c").open(&gateway);
        gateway.http().token("root").ok(route, &json!({"connections_max": 1}));
        for _ in 0..2 {
            let successor = eve("c").resume(&gateway);
            assert_eq!(std::mem::replace(&mut holder, successor).closed().code, 0x8e);
            for id in ["other", "offline"] {
                let refusal = eve(id).try_open(&gateway).err().expect("a refusal");
                assert_eq!((refusal.code, refusal.reason().contains(limit)), (0x97, true), "{refusal:?}");
            }
        }
        holder.disconnect();
        wait_until("a free connection", || eve("other").try_open(&gateway).ok());
    }
}

#[test]
fn one_vhost_cannot_use_up_the_budgets_of_another() {
    let gateway = start(
        "vhosts = ['/', 'other']\nlimits.index_bytes_max = 4194304\n\
         [[auth.users]]\nname = 'u'\npassword = 'u'\npermissions = [{ vhost = '*', write = '.*', read = '.*' }]",
    );
    // Returns how many subscriptions, QoS 2 packet ids and retained messages a vhost can store.
    let fill = |user: &str| {
        let mut client =
            v5("c").stored().with_login(user, "u").with_will(message("will", "x")).open(&gateway);
        let subscriptions =
            (0..10_000).position(|n| client.try_subscribe(&[(&format!("{n:0>250}"), 1)], &[]).payload != [1]);
        let retained = (0..1000)
            .position(|n| client.try_publish(&message(&format!("t/{n}"), [7; 20_000]).retained()).is_err());
        let ids = (1..8000).position(|id| {
            client.send(&message("t", "x").with_qos(2).with_id(id));
            client.expect(PUBREC).code == 0x97
        });
        (client, [subscriptions, ids, retained].map(|count| count.expect("a limit")))
    };
    let (_first, most) = fill("u");
    let (_second, share) = fill("other:u");
    assert!(share.iter().zip(most).all(|(share, most)| (1..most).contains(share)), "{share:?} of {most:?}");
}
