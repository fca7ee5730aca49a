//! Permissions on publishes, subscriptions, deliveries, retained messages and wills.

use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::*;
use harness::peers::stomp::Stomp;
use harness::{Gateway, Options};
use serde_json::json;

use super::{NONE, numbers, start, subscriber};
use crate::access::fixture::{Fixture, jwt};

/// No user but `root` has a permission on a queue. Each name is also the password.
pub(super) const USERS: &str = r"
[[auth.tokens]]
name = 'root'
token = 'root'
tags = ['administrator']
permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]
[[auth.users]]
name = 'names'
password = 'names'
permissions = [{ vhost = '/', write = 'own\..*', read = 'own\..*' }]
[[auth.users]]
name = 'ann'
password = 'ann'
permissions = [{ vhost = '/', write = 'amq\.topic', read = 'amq\.topic' }]
topic_permissions = [{ write = '^users\.{username}\..*', read = '^users\.{username}\..*' }]
[[auth.users]]
name = 'fleet'
password = 'fleet'
permissions = [{ vhost = '/', write = 'amq\.topic', read = 'amq\.topic' }]
topic_permissions = [{ write = '^devices\.{client_id}\..*', read = '^devices\.{client_id}\..*' }]
[[auth.users]]
name = 'writer'
password = 'writer'
permissions = [{ vhost = '/', write = '.*' }]
";

pub(super) fn root() -> Connect {
    v5("").with_login("", "root")
}

/// Checks that a login may use the topic `allowed` in every way, and `forbidden` in none.
fn assert_confined(gateway: &Gateway, connect: &Connect, allowed: &str, forbidden: &str) {
    let mut root = subscriber(gateway, &root(), "#", 1 | NO_RETAINED | NO_LOCAL);
    [forbidden, allowed].iter().for_each(|topic| root.publish(&message(topic, "retained").retained()));

    let mut client = connect.open(gateway);
    let shared = format!("$share/g/{forbidden}");
    assert_eq!(client.try_subscribe(&[(forbidden, 1), ("#", 1), (&shared, 1)], &[]).payload, [0x87, 1, 0x87]);
    assert_eq!(client.take().topic, allowed);
    let skipped = gateway.metric("framegate_mqtt_skipped_forbidden_total");
    [forbidden, allowed].iter().for_each(|topic| root.publish(&message(topic, "live")));
    assert_eq!(client.take().with_id(1), message(allowed, "live"));
    assert!(gateway.metric("framegate_mqtt_skipped_forbidden_total") > skipped);

    for (qos, retain) in [(1, false), (2, false), (1, true), (2, true)] {
        let refusal =
            client.try_publish(&Packet { qos, retain, ..message(forbidden, "") }).expect_err(forbidden);
        assert_eq!((refusal.kind, refusal.code), (PUBLISH + qos, 0x87), "{refusal:?}");
    }
    // The refusals have left the packet id free.
    client.publish(&message(allowed, "published").with_qos(2));
    client.send(&message(forbidden, "x").with_qos(0));
    client.disconnect();

    let mut old = Connect { is_v5: false, ..connect.clone() }.open(gateway);
    assert_eq!(old.try_subscribe(&[(forbidden, 1)], &[]).payload, [0x80]);
    assert_eq!(old.try_publish(&message(forbidden, "x")), Err(Packet::default()));

    drop(connect.clone().with_will(message(forbidden, "forbidden will").retained()).open(gateway));
    drop(connect.clone().with_will(message(allowed, "will")).open(gateway));
    assert_eq!([(); 2].map(|()| root.take().body()), ["published", "will"]);
    root.subscribe(forbidden, 1);
    assert_eq!(root.bodies(), ["retained"]);
    [forbidden, allowed].iter().for_each(|topic| root.publish(&message(topic, "").retained()));
}

#[test]
fn permission_on_names_confines_a_user() {
    assert_confined(&start(USERS), &v5("c").with_login("names", "names"), "own/a", "own.a");
}

#[test]
fn username_variable_confines_a_user() {
    assert_confined(&start(USERS), &v5("bob").with_login("ann", "ann"), "users/ann/a", "users/bob/a");
}

#[test]
fn username_with_a_dot_is_one_level() {
    let gateway = start(&USERS.replace("'ann'", "'ann.lee'"));
    let connect = v5("c").with_login("ann.lee", "ann.lee");
    assert_confined(&gateway, &connect, "users/ann.lee/a", "users/ann/lee/a");
}

#[test]
fn similar_usernames_have_separate_topics_on_every_protocol() {
    // Each name with its word in a key.
    let users = [("a", "a"), ("a.b", "a/b"), ("a/b", "a~2Fb"), ("a~2Fb", "a~7E2Fb"), ("#", "~23")];
    let section = |(name, _)| {
        format!(
            "[[auth.users]]\nname = '{name}'\npassword = 'p'\n\
             permissions = [{{ vhost = '/', write = '.*' }}]\n\
             topic_permissions = [{{ write = '{{username}}\\..*' }}]\n"
        )
    };
    let gateway = start(&users.map(section).concat());
    for (name, own) in users {
        let mut mqtt = v5("").with_login(name, "p").open(&gateway);
        // The last key is where `a.b` would be as two words.
        for (word, rest) in users.map(|(_, word)| (word, "t")).into_iter().chain([("a", "b.t")]) {
            let key = format!("{word}.{rest}");
            let mut stomp = Stomp::open(&gateway.address("stomp"));
            stomp.send("CONNECT", &[("accept-version", "1.2"), ("login", name), ("passcode", "p")], b"");
            stomp.expect("CONNECTED");
            stomp.send("SEND", &[("destination", &format!("/topic/{key}")), ("receipt", "1")], b"");
            stomp.expect(if word == own { "RECEIPT" } else { "ERROR" });
            let topic = format!("{}/{}", word.replace('/', "."), topic_of(rest));
            assert_eq!(mqtt.try_publish(&message(&topic, "x")).is_ok(), word == own, "{name} {key}");
        }
    }
}

#[test]
fn wildcard_that_can_match_no_scope_is_refused() {
    let gateway = Fixture::empty().gateway;
    let mut client = v5("").with_login("", &jwt("ann", "read:topic:a.#", 3600.0)).open(&gateway);
    assert_eq!(client.try_subscribe(&[("b/#", 1), ("+/t", 1)], &[]).payload, [0x87, 1]);
}

#[test]
fn refusal_names_the_topic() {
    let gateway = start(USERS);
    let mut client = v5("").with_login("names", "names").open(&gateway);
    let refusal = client.try_publish(&message("other", "x")).expect_err("refused");
    assert!(refusal.reason().contains("topic 'other'"), "{refusal:?}");
}

#[test]
fn client_id_variable_matches_only_the_id() {
    let gateway = start(USERS);
    for (id, forbidden) in [("d1", "d2"), ("v1.2", "v1/2"), (".*", "d1"), ("a|b", "a"), ("d1/x", "d1")] {
        let [allowed, forbidden] = [id, forbidden].map(|level| format!("devices/{level}/t"));
        assert_confined(&gateway, &v5(id).with_login("fleet", "fleet"), &allowed, &forbidden);
    }
}

#[test]
fn topic_scopes_confine_a_jwt() {
    let token = jwt("ann", "read:topic:users.ann.# write:topic:users.ann.#", 3600.0);
    assert_confined(&Fixture::empty().gateway, &v5("c").with_login("", &token), "users/ann/a", "users/bob/a");
}

#[test]
fn user_who_may_read_nothing_cannot_subscribe() {
    let gateway = start(USERS);
    let mut client = v5("").with_login("writer", "writer").open(&gateway);
    assert_eq!(client.try_subscribe(&[("#", 0), ("$share/g/+", 0), ("t", 0)], &[]).payload, [0x87; 3]);
}

#[test]
fn restricted_member_does_not_consume_what_it_may_not_read() {
    let gateway = start(USERS);
    let mut member = subscriber(&gateway, &v5("").with_login("ann", "ann"), "$share/g/users/#", 1);
    let mut root = root().open(&gateway);
    ["users/bob/a", "users/ann/a"].iter().for_each(|topic| root.publish(&message(topic, "x")));
    assert_eq!(member.take().topic, "users/ann/a");
    member.ping();
    root.subscribe("$share/g/users/#", 1);
    assert_eq!(root.take().topic, "users/bob/a");
    assert!(!gateway.log().contains("cannot carry"));
}

#[test]
fn restricted_member_does_not_reorder_the_messages_of_another() {
    let gateway = start(USERS);
    let mut ann = subscriber(&gateway, &v5("").with_login("ann", "ann"), "$share/g/#", 1);
    let mut names = subscriber(&gateway, &v5("").with_login("names", "names"), "$share/g/#", 1);
    let mut publisher = root().open(&gateway);
    for id in 1..=300 {
        let topic = if id <= 150 { "users/ann/t" } else { "own/t" };
        publisher.send(&message(topic, id.to_string()).with_id(id));
    }
    for (member, range) in [(&mut ann, 1..151), (&mut names, 151..301)] {
        assert_eq!((0..150).map(|_| member.take().body()).collect::<Vec<_>>(), numbers(range));
    }
}

fn put_user(gateway: &Gateway, pattern: &str) {
    let permissions = json!([{"vhost": "/", "configure": "", "write": pattern, "read": pattern}]);
    gateway.admin().token("root").put("/users/eve", json!({"password": "eve", "permissions": permissions}));
}

#[test]
fn resumed_session_has_the_current_permissions() {
    let gateway = start(USERS);
    let connect = v5("c").stored().with_login("eve", "eve");
    put_user(&gateway, "a|b");
    let mut client = subscriber(&gateway, &connect, "a", 1);
    client.subscribe("b", 1);
    client.disconnect();
    put_user(&gateway, "b");
    let mut client = connect.resume(&gateway);
    ["a", "b"].iter().for_each(|topic| root().open(&gateway).publish(&message(topic, "x")));
    assert_eq!(client.take().topic, "b");
}

#[test]
fn narrower_login_leaves_a_shared_backlog_to_those_who_may_read_it() {
    let gateway = start(USERS);
    let connect = v5("c").stored().with_login("eve", "eve");
    put_user(&gateway, "a|b");
    subscriber(&gateway, &connect, "$share/g/+", 1).disconnect();
    root().open(&gateway).publish(&message("a", "first"));
    put_user(&gateway, "b");
    connect.resume(&gateway).disconnect();
    put_user(&gateway, "a|b");
    let mut client = connect.resume(&gateway);
    assert_eq!(client.take().body(), "first");
    client.disconnect();

    let other = Connect { client_id: "other".to_owned(), ..root() }.stored();
    subscriber(&gateway, &other, "$share/g/+", 1).disconnect();
    root().open(&gateway).publish(&message("a", "second"));
    put_user(&gateway, "b");
    let _narrower = connect.resume(&gateway);
    assert_eq!(other.resume(&gateway).take().body(), "second");
}

#[test]
fn qos_2_message_that_cannot_be_repeated_releases_its_packet_id() {
    for (pattern, packet_bytes_max) in [("b", 10_000), ("a|b", 500)] {
        let gateway = start(&format!("protocols.mqtt.queued_messages_max = 2\n{USERS}"));
        let connect = v5("c").stored().with_login("eve", "eve");
        let mut publisher = root().open(&gateway);
        put_user(&gateway, "a|b");
        let mut client = subscriber(&gateway, &connect, "+", 2);
        publisher.publish(&message("b", "first").with_qos(2));
        publisher.publish(&message("a", [b'x'; 1000]).with_qos(2));
        let ids = [(); 2].map(|()| client.expect(PUBLISH).id);
        client.disconnect();

        // The queue overflows under the new login, while the second message waits behind the first.
        put_user(&gateway, pattern);
        let connect = connect.with_number(RECEIVE_MAX, 1).with_number(PACKET_SIZE_MAX, packet_bytes_max);
        let mut client = connect.resume(&gateway);
        assert_eq!(client.expect(PUBLISH).id, ids[0]);
        numbers(0..4).iter().for_each(|body| publisher.publish(&message("b", body)));
        client.ack(PUBREC, ids[0]);
        client.expect_reply(PUBREL, ids[0]);
        client.ack(PUBCOMP, ids[0]);
        assert_eq!(client.expect(PUBREL).id, ids[1], "{pattern}");
        client.ack(PUBCOMP, ids[1]);
        assert_eq!(client.take().body(), "3");
    }
}

#[test]
fn will_is_dropped_when_its_user_is_deleted_or_loses_a_permission() {
    let revocations: [fn(&Gateway); 2] = [
        |gateway| put_user(gateway, "other"),
        |gateway| drop(gateway.admin().token("root").delete("/users/eve")),
    ];
    for (revoke, remaining) in revocations.into_iter().zip([&["online", "offline", "root"][..], &["root"]]) {
        let gateway = start(USERS);
        put_user(&gateway, "wills");
        let watcher = Connect { client_id: "watcher".to_owned(), ..root() }.stored();
        subscriber(&gateway, &watcher, "wills", 1).disconnect();
        let eve = |id: &str, delay| {
            let will = message("wills", id).with_number(WILL_DELAY, delay);
            v5(id).stored().with_login("eve", "eve").with_will(will)
        };
        let mut online = eve("online", 0).open(&gateway);
        drop(eve("offline", 1000).open(&gateway));
        revoke(&gateway);
        assert_eq!(online.closed().code, 0x87);
        // The end of a session publishes its will, if it still has one.
        let _root = Connect { client_id: "root".to_owned(), ..root() }
            .with_will(message("wills", "root"))
            .open(&gateway);
        for id in remaining {
            gateway.admin().token("root").delete(&format!("/sessions?protocol=mqtt&id={id}"));
        }
        let mut watcher = watcher.resume(&gateway);
        assert_eq!(watcher.take().body(), "root");
        assert_eq!(watcher.bodies(), NONE);
    }
}

#[test]
fn expired_token_closes_the_connection() {
    let gateway = Fixture::empty().gateway;
    let open = || v5("").with_login("", &jwt("ann", "read:topic:t", 1.0)).try_open(&gateway).ok();
    assert_eq!(harness::wait_until("a login within the token's lifetime", open).closed().code, 0xa0);
}

fn delete_user(gateway: &Gateway) {
    gateway.admin().token("root").delete("/users/eve");
}

#[test]
fn new_user_does_not_inherit_the_sessions_of_its_name() {
    for is_restarted in [false, true] {
        let mut gateway = start(USERS);
        let eve = |id: &str| v5(id).stored().with_login("eve", "eve");
        put_user(&gateway, "t");
        ["a", "b"].iter().for_each(|id| subscriber(&gateway, &eve(id), "t", 1).disconnect());
        root().open(&gateway).publish(&message("t", "secret"));
        // A change of the user is not a new user.
        put_user(&gateway, "t|u");
        if is_restarted {
            gateway = gateway.kill_and_restart();
        }
        assert_eq!(eve("a").resume(&gateway).take().body(), "secret");

        delete_user(&gateway);
        put_user(&gateway, ".*");
        if is_restarted {
            gateway = gateway.kill_and_restart();
        }
        let mut client = eve("b").open(&gateway);
        assert!(!client.connack.session_present);
        assert_eq!(client.bodies(), NONE);
        client.disconnect();
        eve("b").resume(&gateway);
    }
}

#[test]
fn will_is_authorized_again_after_a_restart() {
    let gateway = start(USERS);
    let watcher = Connect { client_id: "watcher".to_owned(), ..root() }.stored();
    subscriber(&gateway, &watcher, "#", 1).disconnect();
    let with_will = |id: &str, user: &str, topic: &str, delay| {
        v5(id).stored().with_login(user, user).with_will(message(topic, id).with_number(WILL_DELAY, delay))
    };
    put_user(&gateway, "wills");
    drop(with_will("deleted", "eve", "wills", 1000).open(&gateway));
    delete_user(&gateway);
    put_user(&gateway, "wills");
    let _clients = [
        with_will("created again", "eve", "wills", 0),
        with_will("v1.2", "fleet", "devices/v1.2/will", 0),
        with_will("removed", "writer", "wills", 0),
        with_will("new password", "ann", "users/ann/will", 0),
        with_will("restricted", "names", "own/will", 0),
    ]
    .map(|connect| connect.open(&gateway));

    let users = USERS
        .replace("name = 'writer'", "name = 'other'")
        .replace("password = 'ann'", "password = 'new'")
        .replace(r"write = 'own\..*'", "write = 'other'");
    let gateway = gateway.kill_and_restart_with(with_optional_listeners(Options::default().config(&users)));
    let mut watcher = watcher.resume(&gateway);
    assert_eq!([(); 2].map(|()| watcher.take().body()), ["created again", "v1.2"]);
    assert_eq!(watcher.bodies(), NONE);
}

#[test]
fn will_of_a_jwt_survives_a_restart() {
    let gateway = Fixture::empty().gateway;
    let token = jwt("ann", "read:topic:t write:topic:t", 3600.0);
    let connect = v5("c").stored().with_login("", &token).with_will(message("t", "gone"));
    let _client = subscriber(&gateway, &connect, "t", 1);
    let gateway = gateway.kill_and_restart();
    harness::wait_until("the will", || {
        (gateway.admin().token("root").get("/sessions")["sessions"][0]["ready"] == 1).then_some(())
    });
    assert_eq!(connect.resume(&gateway).take().body(), "gone");
}

#[test]
fn log_names_a_forbidden_topic_in_mqtt_spelling() {
    let gateway = start(USERS);
    for user in ["names", "ann"] {
        let topic = format!("spBv1.0/plant/{user}");
        let mut client = v5(user).with_login(user, user).open(&gateway);
        client.try_publish(&message(&topic, "")).expect_err("forbidden");
        harness::wait_until(&topic, || gateway.log().contains(&topic).then_some(()));
    }
    assert!(!gateway.log().contains("spBv1/0"));
}
