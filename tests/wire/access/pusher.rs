//! The access table's rows for Pusher, whose clients have the permissions of their app's user.

use harness::pusher::{self, KEY, Pusher, api};
use harness::websocket::Ws;
use harness::{Gateway, Options};
use nix::sys::signal::Signal;
use serde_json::json;

use super::clients::Outcome;
use super::fixture::Fixture;
use super::table::{Row, Waiting, all_rows, is_refused};

const APP: &str = "topic_prefix = ''\nuser = 'app'\n";
const EVERYTHING: &str = "write = '.*', read = '.*'";
const RESTRICTED: &str = "write = 'bob.*', read = 'bob.*|private-read-only'";

fn options_without_user() -> Options {
    Fixture::options(None).config(&pusher::options(APP).config)
}

/// Starts a server whose app may name every topic, and whose user has these permissions.
fn start(vhost: &str, names: &str, topics: &str) -> Gateway {
    Gateway::start_with(options_without_user().config(&format!(
        "[[auth.users]]\nname = 'app'\npassword = 'app'\n\
         permissions = [{{ vhost = '{vhost}', configure = '', {names} }}]\n\
         topic_permissions = [{{ vhost = '{vhost}', {topics} }}]\n"
    )))
}

fn rows() -> impl Iterator<Item = Row> {
    all_rows().into_iter().filter(|row| row.transport == "pusher")
}

/// Sends a WebSocket message with valid signatures, so that only a permission can refuse it.
fn send_message(gateway: &Gateway, row: &Row) -> Pusher {
    let mut client = Pusher::connect(gateway);
    let channel = row.fields["channel"].as_str().expect("a channel");
    // A presence channel takes its member from the sign-in.
    client.sign_in("ann");
    match row.name {
        "pusher:signin" => {}
        "client-event" => {
            client.subscribe(channel);
            client.whisper(channel, row.name, json!({}));
        }
        event => {
            let auth = client.auth(channel);
            client.send(event, json!({"channel": channel, "auth": auth}));
        }
    }
    // Most messages have no reply on success.
    if row.waiting == Waiting::AtOnce {
        client.send("pusher:ping", json!({}));
    }
    client
}

fn send(gateway: &Gateway, row: &Row) -> Outcome {
    let (succeeded, text) = if let Some((method, path)) = row.name.split_once(" /apps/1") {
        let body = if method == "POST" { row.fields.to_string() } else { String::new() };
        let response = api(gateway, method, path, &[], &body);
        (response.status == 200, format!("HTTP {} {}", response.status, response.text()))
    } else {
        let reply = send_message(gateway, row).ws.message();
        (reply["event"] != "pusher:error", reply.to_string())
    };
    if succeeded { Ok(text) } else { Err(text) }
}

fn check_refusals(gateway: &Gateway, is_forbidden: impl Fn(&Row) -> bool) {
    for row in rows() {
        let outcome = send(gateway, &row);
        let is_expected = if is_forbidden(&row) { is_refused(&outcome) } else { outcome.is_ok() };
        assert!(is_expected, "{}", row.failure(&outcome));
    }
}

#[test]
fn an_app_has_only_the_permissions_of_its_user() {
    check_refusals(&start("/", RESTRICTED, EVERYTHING), |row| row.expected == "refused");
    check_refusals(&start("/", EVERYTHING, RESTRICTED), |row| row.needs_topic_permission);
}

#[test]
fn an_app_whose_user_belongs_to_another_vhost_is_denied_access() {
    let gateway = start("other", EVERYTHING, EVERYTHING);
    let mut socket =
        Ws::try_open(&gateway.address("pusher"), &format!("/app/{KEY}"), "").expect("a WebSocket");
    assert_eq!(socket.message()["event"], "pusher:error");
    assert_eq!(socket.receive(), Err(4009));
    for row in rows().filter(|row| row.name.contains(" /")) {
        let outcome = send(&gateway, &row);
        assert!(is_refused(&outcome), "{}", row.failure(&outcome));
    }
}

#[test]
fn a_permitted_app_is_served_until_its_user_is_deleted() {
    let gateway = start("/", EVERYTHING, EVERYTHING);
    check_refusals(&gateway, |_| false);
    let mut subscribers = Vec::new();
    for row in rows().filter(|row| row.waiting == Waiting::Waits) {
        let mut client = send_message(&gateway, &row);
        client.expect("pusher_internal:subscription_succeeded");
        subscribers.push(client);
    }
    std::fs::write(gateway.home().join("framegate.toml"), options_without_user().config)
        .expect("a configuration file");
    gateway.signal(Signal::SIGHUP);
    for mut client in subscribers {
        assert_eq!(client.ws.receive(), Err(4100));
    }
    assert_eq!(api(&gateway, "GET", "/channels", &[], "").status, 403);
}
