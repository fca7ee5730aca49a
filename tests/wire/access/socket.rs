//! The access table's rows for the protocol `socket`, whose clients have the permissions of their listener's user.

use std::io::Read as _;
use std::net::TcpStream;

use harness::lines::Lines;
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::fixture::Fixture;
use super::table::{Row, all_rows};
use crate::socket::{GITHUB, bodies, github, history, listener, receive, send, udp_peer, wait_for_problem};

fn rows() -> Vec<Row> {
    all_rows().into_iter().filter(|row| row.transport.starts_with("socket")).collect()
}

fn name_of(row: &Row, user: &str) -> String {
    format!("{user}-{}", row.transport)
}

/// Gives each of `users` a listener for each row, and adds the users `sensor` and `browser`, who may write the topic.
fn options(removed_user: Option<&str>, users: &[&str]) -> Options {
    let mut options = Fixture::options(removed_user);
    for (user, access) in [("sensor", "write"), ("browser", "publish")] {
        options = options.config(&format!(
            "[[auth.users]]\nname = '{user}'\npassword = 'secret'\nscopes = ['{access}:topic:alice.topic']\n"
        ));
    }
    for row in rows() {
        let signature = if row.transport == "socket-http" { GITHUB } else { "" };
        let settings = format!("topic = {}\nanswer = 'OK'\n{signature}", row.fields["topic"]);
        for user in users {
            let keys = if *user == "nobody" { String::new() } else { format!("anonymous_user = '{user}'") };
            options = options.config(&listener(&name_of(&row, user), row.transport, &keys, &settings));
        }
    }
    options
}

/// Sends the name of the user's listener as a packet, and checks the answer.
fn check_row(gateway: &Gateway, row: &Row, user: &str, is_allowed: bool) {
    let name = name_of(row, user);
    match row.transport {
        "socket" => assert_eq!(send(gateway, &name, name.as_bytes()) == b"OK\n", is_allowed, "{name}"),
        "socket-http" => {
            // The sender cannot choose a user with more permissions.
            let status = github(gateway.http_on(&name).token("root"), "current", &name, &name).status;
            assert!(if is_allowed { status == 200 } else { matches!(status, 401 | 403) }, "{name}: {status}");
        }
        _ => {
            let device = udp_peer(gateway, &name);
            device.send(name.as_bytes()).expect("send");
            // A refusal is silent, so the caller looks at the topic.
            assert!(!is_allowed || receive(&device) == b"OK", "{name}");
        }
    }
}

fn stored(gateway: &Gateway) -> Vec<Value> {
    history(&gateway.http().token("root"), "alice.topic")
}

#[test]
fn a_device_has_only_the_permissions_of_its_listeners_user() {
    let refused = ["nobody", "bob", "tina", "carol"];
    let allowed = ["alice", "sensor", "browser"];
    let gateway = Gateway::start_with(options(None, &[&refused[..], &allowed].concat()));
    let mut expected = Vec::new();
    for row in rows() {
        assert_eq!((row.expected, row.needs_topic_permission), ("refused", true));
        refused.iter().for_each(|user| check_row(&gateway, &row, user, false));
        allowed.iter().for_each(|user| check_row(&gateway, &row, user, true));
        expected.extend(allowed.map(|user| name_of(&row, user)));
    }
    assert_eq!(bodies(&stored(&gateway)), expected);
    for user in ["bob", "tina"] {
        wait_for_problem(&gateway.admin().token("root"), &json!({"reason": "write_forbidden", "user": user}));
    }
}

#[test]
fn only_a_user_who_may_write_a_reply_address_reaches_its_device() {
    let gateway = Gateway::start_with(options(None, &["browser"]));
    let mut device = Lines::open(&gateway.address("browser-socket"));
    device.ok("hello");
    let address = stored(&gateway)[0]["replyto"].as_str().expect("a reply address").to_owned();
    let as_user = |user| gateway.http().token(user).header("Content-Type", "text/plain");
    as_user("alice").publish_bytes(&address, b"forged").expect_status(403);
    // Not even an administrator can take the replies.
    let taken = as_user("root").fetch(&format!("/v1/queues/{address}/events"));
    assert!((400..500).contains(&taken.status), "{}", taken.text());
    as_user("root").publish_bytes(&address, b"genuine").expect_status(202);
    assert_eq!(device.line(), "genuine");
}

#[test]
fn a_device_is_served_until_its_user_is_deleted() {
    let gateway = Gateway::start_with(options(None, &["alice"]));
    let mut device = Lines::open(&gateway.address("alice-socket"));
    device.ok("before");
    std::fs::write(gateway.home().join("framegate.toml"), options(Some("alice"), &["alice"]).config).unwrap();
    gateway.signal(Signal::SIGHUP);
    assert_eq!(device.rest(), [""; 0]);

    let mut device = TcpStream::connect(gateway.address("alice-socket")).unwrap();
    device.set_read_timeout(Some(WAIT_MAX)).unwrap();
    assert_eq!(device.read(&mut [0]).unwrap(), 0);
    github(gateway.http_on("alice-socket-http"), "current", "1", "after").expect_status(401);
    assert_eq!(bodies(&stored(&gateway)), ["before"]);
}
