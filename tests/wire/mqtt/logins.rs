//! Logins, vhosts, and the owner of a session.

use harness::peers::mqtt::*;
use harness::sharding::TWO_SHARDS;
use serde_json::json;

use super::{NONE, VERSIONS, start, subscriber};
use crate::access::fixture::{Fixture, jwt};
use crate::tls::authority::{self, Authority, tls_setting};

const EVERYTHING: &str = "permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]";

#[test]
fn password_token_and_jwt_log_in() {
    let gateway = Fixture::empty().gateway;
    let token = jwt("ann", "read:topic:t write:topic:t", 3600.0);
    for (user, password, codes) in [
        ("bob", "bob", [0, 0]),
        ("", "bob", [0, 0]),
        ("anything", &token, [0, 0]),
        ("", &token, [0, 0]),
        ("bob", "alice", [4, 0x86]),
        ("bob", "", [4, 0x86]),
        ("", "unknown", [4, 0x86]),
        ("", &jwt("ann", "read:topic:t", -3600.0), [4, 0x86]),
        ("carol", "carol", [5, 0x87]),
        ("other:carol", "carol", [0, 0]),
        ("other:", "carol", [0, 0]),
        ("missing:root", "root", [4, 0x86]),
        ("missing:", "root", [5, 0x87]),
    ] {
        let actual = VERSIONS.map(|version| version("").with_login(user, password).code(&gateway));
        assert_eq!(actual, codes, "{user:?} with {password:?}");
    }
    assert_eq!(VERSIONS.map(|version| version("").code(&gateway)), [5, 0x87]);
    assert_eq!(Connect { password: Some("bob".into()), ..v5("") }.code(&gateway), 0);
    assert_eq!(Connect { password: Some(vec![0xff]), ..v5("").with_login("bob", "") }.code(&gateway), 0x86);
    let properties = vec![(AUTHENTICATION_METHOD, Value::Text("SCRAM-SHA-1".to_owned()))];
    assert_eq!(Connect { properties, ..v5("").with_login("bob", "bob") }.code(&gateway), 0x8c);
}

#[test]
fn websocket_request_logs_in_unless_connect_has_a_password() {
    let gateway = Fixture::empty().gateway;
    let open = |connect: Connect| {
        let page = websocket(&gateway.address("http"), &[("Authorization", "Bearer bob")]);
        connect.over(page.expect("an upgrade")).expect("accepted")
    };
    let mut bob = open(Connect { user: Some("anything".to_owned()), ..v5("") });
    let mut alice = open(v5("").with_login("alice", "alice"));
    let may_write =
        |client: &mut Mqtt| ["alice", "bob"].map(|t| client.try_publish(&message(t, "x")).is_ok());
    assert_eq!([may_write(&mut alice), may_write(&mut bob)], [[true, false], [false, true]]);
}

#[test]
fn client_certificate_logs_in() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let tls = tls_setting(&authority.certify("server"), Some(&authority.file));
    let gateway = start(&format!(
        "[[auth.users]]\nname = 'CN=sensor,O=Tests'\npermissions = [{{ vhost = '/', write = 'readings' }}]\n\
         [listeners.mqtts]\naddr = '127.0.0.1:0'\ntls = {tls}\n"
    ));
    let open = |name: &str| {
        let stream =
            authority::connect(&gateway.address("mqtts"), &authority, Some(&authority.certify(name)));
        Connect { user: Some("anything".to_owned()), ..v5("") }.over(stream)
    };
    let mut sensor = open("sensor").expect("accepted");
    sensor.publish(&message("readings", "x"));
    assert!(sensor.try_publish(&message("other", "x")).expect_err("refused").reason().contains("CN=sensor"));
    assert_eq!(open("nobody").err().map(|connack| connack.code), Some(0x86));
}

#[test]
fn password_overrides_a_certificate_unless_the_certificate_is_preferred() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let tls = tls_setting(&authority.certify("server"), Some(&authority.file));
    let certificate = authority.certify("lock");
    for (is_preferred, expected) in [(false, [None, Some(false)]), (true, [Some(true), Some(true)])] {
        let gateway = start(&format!(
            "protocols.mqtt.prefer_certificate = {is_preferred}\n\
             [[auth.users]]\nname = 'CN=lock,O=Tests'\ntopic_rules = ['write locks']\n\
             [[auth.users]]\nname = 'ann'\npassword = 'secret'\ntopic_rules = ['write lamps']\n\
             [listeners.mqtts]\naddr = '127.0.0.1:0'\ntls = {tls}\n"
        ));
        let may_write = ["DVES_USER", "ann"].map(|user| {
            let stream = authority::connect(&gateway.address("mqtts"), &authority, Some(&certificate));
            let mut client = v5("").with_login(user, "secret").over(stream).ok()?;
            Some(client.try_publish(&message("locks", "x")).is_ok())
        });
        assert_eq!(may_write, expected);
    }
}

#[test]
fn colon_is_part_of_the_user_name_unless_it_follows_a_vhost() {
    const NAME: &str = "02:00:00:00:00:01";
    for shards in ["", TWO_SHARDS] {
        let users = format!("[[auth.users]]\nname = '{NAME}'\npassword = 'secret'\n{EVERYTHING}");
        let gateway = start(&format!("{shards}\n[auth]\nallow_anonymous = true\n{users}"));
        for user in ["", ":", "/:"].map(|prefix| format!("{prefix}{NAME}")) {
            let codes = ["secret", "wrong"].map(|password| v3("").with_login(&user, password).code(&gateway));
            assert_eq!(codes, [0, 4], "{user}");
        }
    }
}

#[test]
fn server_without_users_admits_any_login_as_anonymous() {
    for shards in ["", TWO_SHARDS] {
        let gateway = start(shards);
        let device = v3("plug").stored();
        device.open(&gateway).disconnect();
        for (user, password) in [("DVES_USER", "DVES_PASS"), ("02:00:00:00:00:01", "x"), ("", "x")] {
            device.clone().with_login(user, password).resume(&gateway).disconnect();
        }
        Connect { user: Some("name".to_owned()), ..device }.resume(&gateway);
    }
}

#[test]
fn vhosts_have_their_own_sessions_messages_and_wills() {
    let gateway = start(TWO_SHARDS);
    let in_vhost = |vhost: &str, id: &str| Connect { user: Some(format!("{vhost}:")), ..v5(id).stored() };
    let mut clients =
        ["/", "billing"].map(|vhost| (vhost, subscriber(&gateway, &in_vhost(vhost, "c"), "#", 1)));
    for (vhost, client) in &mut clients {
        client.publish(&message(&format!("t{}", vhost.len()), &vhost).retained());
        drop(in_vhost(vhost, "leaver").with_will(message("will", &vhost)).open(&gateway));
        assert_eq!([(); 2].map(|()| client.take().body()), [*vhost; 2]);
    }
    for (vhost, client) in &mut clients {
        assert_eq!(client.bodies(), NONE);
        assert_eq!(subscriber(&gateway, &in_vhost(vhost, "late"), "#", 1).bodies(), [*vhost]);
    }
}

#[test]
fn deleting_a_vhost_deletes_its_sessions_and_retained_messages() {
    let gateway = start("");
    let connect = Connect { user: Some("staging:".to_owned()), ..v5("c").stored() };
    let connect = connect.with_will(message("t/will", "gone").retained());
    let create = |gateway: &harness::Gateway| gateway.admin().put("/vhosts/staging", json!({}));
    create(&gateway);
    let mut client = subscriber(&gateway, &connect, "$share/g/t", 1);
    client.publish(&message("t", "x").retained());
    gateway.admin().delete("/vhosts/staging");
    assert!(client.closed().code >= 0x80);
    create(&gateway);
    let gateway = gateway.kill_and_restart();
    let mut client = subscriber(&gateway, &connect, "t/#", 1);
    client.subscribe("$share/g/t", 1);
    assert!(!client.connack.session_present);
    assert_eq!(client.bodies(), NONE);
}

#[test]
fn session_belongs_to_its_user() {
    let gateway = Fixture::empty().gateway;
    let alice = v5("c").stored().with_login("alice", "alice");
    let assert_refused = |gateway: &harness::Gateway| {
        for (connect, code) in [(v5("c"), 0x87), (v5("c").stored(), 0x87), (v3("c"), 5)] {
            assert_eq!(connect.with_login("root", "root").code(gateway), code);
        }
    };
    let mut holder = subscriber(&gateway, &alice, "alice", 1);
    assert_refused(&gateway);
    holder.publish(&message("alice", "x"));
    holder.disconnect();
    assert_refused(&gateway);
    let gateway = gateway.kill_and_restart();
    assert_refused(&gateway);
    assert_eq!(alice.resume(&gateway).take().body(), "x");

    v5("c").with_login("alice", "alice").open(&gateway).disconnect();
    harness::wait_until("the id to be free", || v5("c").with_login("bob", "bob").try_open(&gateway).ok());
}
