//! The configuration of apps: keys, origins, vhosts, users and topic prefixes.

use harness::gateway::run;
use harness::pusher::{APP, Pusher, api, options, trigger};
use harness::sharding::TWO_SHARDS;
use harness::websocket::Ws;
use harness::{Gateway, Options, http};
use serde_json::json;

use super::{assert_subscription_refused, expect_error, start};

const SECOND_APP: &str = "[[protocols.pusher.apps]]\nid = '2'\nkey = 'second'\n";

fn open_from(gateway: &Gateway, origin: &str) -> Option<Ws> {
    let headers = [("Origin", origin), ("Host", "sockets.example")];
    Ws::try_open_with(&gateway.address("pusher"), "/app/app-key?protocol=7", "", &headers).ok()
}

#[test]
fn any_page_with_the_key_may_connect_and_reaches_only_its_app() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("secret");
    let utf16 = Vec::from_iter("\u{feff}app-secret\r\n".encode_utf16().flat_map(u16::to_le_bytes));
    std::fs::write(&file, utf16).expect("write");
    let gateway = start(&format!("{SECOND_APP}secret_file = {file:?}\n"));
    let address = gateway.address("pusher");
    let mut page = open_from(&gateway, "https://shop.example").expect("a WebSocket");
    assert_eq!(page.message()["event"], "pusher:connection_established");
    assert_eq!(
        http::Client::new(&address).header("Origin", "https://shop.example").fetch("/metrics").status,
        403
    );
    assert_eq!(http::Client::new(&address).fetch("/metrics").status, 404);
    let mut swift =
        Ws::try_open(&address, "/app/app-key", "pusher-channels-protocol-7").expect("a subprotocol");
    assert_eq!(swift.message()["event"], "pusher:connection_established");
    for (path, code) in [("/app/unknown?protocol=7", 4001_u16), ("/app/app-key?protocol=3", 4007)] {
        let mut ws = Ws::try_open(&address, path, "").expect("a WebSocket");
        assert_eq!(ws.message()["data"]["code"], code);
        assert_eq!(ws.receive(), Err(code));
    }

    let mut second = Pusher::connect_with_key(&gateway, "second");
    let auth = second.auth("private-a").replace("app-key", "second");
    second.send("pusher:subscribe", json!({"channel": "private-a", "auth": auth}));
    second.expect("pusher_internal:subscription_succeeded");
    trigger(&gateway, "private-a", "for-the-first-app", "{}");
    assert_eq!(api(&gateway, "GET", "/channels", &[], "").json(), json!({"channels": {}}));
    second.whisper("private-a", "client-typing", json!({}));
    expect_error(&mut second, Some(4301), "client events are off");
}

#[test]
fn an_app_acts_as_its_user_in_a_vhost_of_another_shard() {
    let settings = format!(
        "vhost = 'billing'\nuser = 'shop'\ntopic_prefix = ''\n\
         {SECOND_APP}secret = 's'\nvhost = '/'\nuser = 'missing'\n\
         [[protocols.pusher.apps]]\nid = '3'\nkey = 'third'\nsecret = 's'\nvhost = '/'\n\
         [protocols.pusher]\ncors_origins = ['https://shop.example']\n\
         [[auth.users]]\nname = 'shop'\npassword = 'p'\n\
         permissions = [{{ vhost = 'billing', configure = '', write = 'news', read = 'news|private-a' }}]\n"
    );
    let gateway =
        Gateway::start_with(Options::default().config(TWO_SHARDS).config(&options(&settings).config));
    assert!(open_from(&gateway, "https://shop.example").is_some());
    assert!(open_from(&gateway, "https://other.example").is_none());

    let mut client = Pusher::connect(&gateway);
    client.subscribe("news");
    trigger(&gateway, "news", "allowed", "{}");
    client.expect("allowed");
    assert_eq!(api(&gateway, "GET", "/channels", &[], "").json(), json!({"channels": {"news": {}}}));
    assert_subscription_refused(
        &mut client,
        json!({"channel": "invoices"}),
        Some(4009),
        "no read permission",
    );
    client.subscribe("private-a");
    client.whisper("private-a", "client-typing", json!({}));
    expect_error(&mut client, Some(4301), "no write permission");
    for (method, path, body) in [
        ("POST", "/events", r#"{"name":"a","data":"","channel":"private-a"}"#),
        ("POST", "/users/ann/terminate_connections", ""),
        ("GET", "/channels/invoices", ""),
        ("GET", "/channels/presence-a/users", ""),
    ] {
        assert_eq!(api(&gateway, method, path, &[], body).status, 403, "{path}");
    }

    let mut without_login = Ws::try_open(&gateway.address("pusher"), "/app/second", "").expect("a WebSocket");
    assert_eq!(without_login.message()["data"]["code"], 4009);
    // An app without a user needs none, although the server requires logins.
    Pusher::connect_with_key(&gateway, "third").subscribe("news");
}

#[test]
fn an_invalid_app_is_refused_without_showing_its_secret() {
    let directory = tempfile::tempdir().expect("a directory");
    for (settings, reason) in [
        (APP.to_owned(), "apps[1].id = \"1\": another app"),
        (SECOND_APP.to_owned(), "apps[1].secret: set either"),
        (format!("{SECOND_APP}secret_file = 'missing'"), "cannot be read"),
        (format!("{SECOND_APP}secret = 's'\ntopic_prefix = ''"), "overlaps \"pusher.1.\""),
        ("topic_prefix = '#.'".to_owned(), "apps[0].topic_prefix"),
        ("data_bytes_max = 0".to_owned(), "apps[0].data_bytes_max"),
        ("webhooks = [{ url = '/hook' }]".to_owned(), "is not an absolute URL"),
    ] {
        std::fs::write(directory.path().join("c.toml"), format!("{APP}{settings}")).expect("write");
        let (code, _, error) = run(&["--check", "--config", "c.toml"], &[], directory.path());
        assert!(code == Some(2) && error.contains(reason) && !error.contains("app-secret"), "{error}");
    }
}

#[test]
fn the_log_names_a_missing_user_or_vhost() {
    for (settings, missing) in [
        ("user = 'shop'\n[auth]\nany_certificate = true\ntopic_rules = ['read #']\n", "user 'shop'"),
        ("vhost = 'billing'\n", "vhost 'billing'"),
    ] {
        let gateway = start(settings);
        let reason = format!("the Pusher app '1' cannot log in: {missing} does not exist");
        let mut page = open_from(&gateway, "https://shop.example").expect("a WebSocket");
        assert_eq!(page.message()["data"]["code"], 4009);
        harness::wait_until("the reason in the log", || gateway.log().contains(&reason).then_some(()));
        let response = api(&gateway, "GET", "/channels", &[], "");
        assert!(response.status == 403 && response.text().contains(&reason), "{}", response.text());
    }
}

#[test]
fn only_the_pusher_listener_may_be_public_without_users() {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("c.toml"), APP).expect("write");
    for (listener, expected) in [("pusher=0.0.0.0:0", 0), ("http=0.0.0.0:0", 2)] {
        let (code, _, error) =
            run(&["--check", "--config", "c.toml", "--listen", listener], &[], directory.path());
        assert_eq!(code, Some(expected), "{error}");
    }
}

#[test]
fn pages_leave_connections_to_the_subscribers_of_other_protocols() {
    // Subscribers may have ten of these connections.
    let gateway = start("[limits]\nconnections_max = 18\n");
    let _pages = [&gateway; 9].map(Pusher::connect);
    assert!(open_from(&gateway, "https://shop.example").is_none());
    Ws::connect(&gateway.address("http")).subscribe("s", "news");
    trigger(&gateway, "news", "accepted", "{}");
}
