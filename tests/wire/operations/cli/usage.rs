//! Command-line behaviour. A usage or configuration error exits with code 2 and suggests a fix.

use std::net::{TcpListener, TcpStream};

use harness::gateway::run;
use harness::{Gateway, Options, http, wait_until};
use serde_json::json;

/// Arguments that move or disable listeners, because their default ports may be in use on this machine.
const NO_DEFAULT_PORTS: [&str; 12] = [
    "--listen",
    "http=127.0.0.1:0",
    "--listen",
    "amqp=off",
    "--listen",
    "bunqueue=off",
    "--listen",
    "bunqueue-http=off",
    "--listen",
    "eventmesh=off",
    "--listen",
    "eventmesh-http=off",
];

#[test]
fn startup_log_names_the_console_and_warns_of_a_debug_build() {
    // Only the server under test has the profile of this test.
    let options = Options { binary: Some(harness::gateway::binary()), ..Options::default() };
    let gateway = Gateway::start_with(options);
    let log = wait_until("the log", || Some(gateway.log()).filter(|log| log.contains("INFO ready")));
    let address = gateway.address("http");
    assert!(log.contains(&format!("the web console is at http://{address}/\n")), "{log}");
    assert!(http::Client::new(&address).fetch("/").text().contains("/app.js"));
    assert!(log.contains(&format!("the manual is at http://{address}/console/manual/\n")), "{log}");
    assert!(http::Client::new(&address).fetch("/console/manual/").text().contains("/manual.js"));
    let warnings = log.lines().filter(|line| line.contains("debug build") && line.contains("--release"));
    assert_eq!(warnings.count(), usize::from(cfg!(debug_assertions)), "{log}");
}

#[test]
fn version_is_the_newest_entry_of_the_changelog_and_names_only_outside_plugins() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let newest = include_str!("../../../../CHANGELOG.md").lines().find_map(|line| line.strip_prefix("## "));
    let version = newest.and_then(|heading| heading.split(' ').next()).expect("a version heading");
    let output = run(&["--version"], &[], dir.path()).1;
    let plugins = output.strip_prefix(&format!("framegate {version}\nplugins: ")).expect(&output);
    let plugins = Vec::from_iter(plugins.trim_end().split(", "));
    assert!(plugins.contains(&"lines") && plugins.contains(&"syslog"), "{output}");
    let adaptors = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../adaptors");
    assert!(!plugins.iter().any(|name| adaptors.join(name).exists()), "{output}");
}

#[test]
fn port_in_use_error_names_the_listener_and_suggests_a_fix() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let occupied = TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = occupied.local_addr().expect("address").to_string();
    let listen = format!("messagex={address}");
    let (code, _, err) = run(&[&NO_DEFAULT_PORTS[..], &["--listen", &listen]].concat(), &[], dir.path());
    assert_eq!(code, Some(2), "{err}");
    let expected =
        format!("messagex: {address} is in use; stop the other program, or pass --listen messagex=");
    assert!(err.contains(&expected) && err.contains("--listen messagex=off"), "{err}");
}

#[test]
fn configuration_errors_name_the_source_key_and_value() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let file = dir.path().join("c.toml");
    let cases = [
        ("[storage]\nsynk = \"group\"\n", vec!["c.toml", "synk", "sync"]),
        ("[storage]\nsync = \"sometimes\"\n", vec!["c.toml", "sync", "sometimes", "group", "interval"]),
        ("shards = 65\n", vec!["c.toml", "shards", "65", "64"]),
        ("[listeners.nosuch]\naddr = \"127.0.0.1:1\"\n", vec!["c.toml", "nosuch"]),
        ("not toml", vec!["c.toml"]),
    ];
    for (text, fragments) in cases {
        std::fs::write(&file, text).expect("write config");
        let (code, _, err) = run(&["--config", "c.toml", "--check"], &[], dir.path());
        assert_eq!(code, Some(2), "{text}: {err}");
        for fragment in fragments {
            assert!(err.contains(fragment), "{text}: {fragment} is not in: {err}");
        }
    }
    let (code, _, err) = run(&["--check"], &[("FRAMEGATE_STORAGE__SYNC", "never")], dir.path());
    assert_eq!(code, Some(2), "{err}");
    assert!(err.contains("FRAMEGATE_STORAGE__SYNC") && err.contains("never"), "{err}");
}

#[test]
fn a_data_directory_in_use_is_refused() {
    let gateway = Gateway::start();
    let dir = tempfile::tempdir().expect("temporary directory");
    let data = gateway.home().join("data");
    let data = data.to_str().expect("a UTF-8 path");
    let (code, _, err) = run(
        &[&NO_DEFAULT_PORTS[..], &["--data-dir", data, "--listen", "messagex=127.0.0.1:0"]].concat(),
        &[],
        dir.path(),
    );
    assert_eq!(code, Some(2), "{err}");
    assert!(err.contains(data) && err.contains("in use"), "{err}");
}

#[test]
fn public_address_without_credentials_is_refused() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (code, _, err) =
        run(&[&NO_DEFAULT_PORTS[..], &["--listen", "messagex=0.0.0.0:0"]].concat(), &[], dir.path());
    assert_eq!(code, Some(2), "{err}");
    assert!(err.contains("--allow-anonymous") && err.contains("messagex"), "{err}");
}

#[test]
fn misspelt_command_gets_a_suggestion() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (code, _, err) = run(&["statsu"], &[], dir.path());
    assert_eq!(code, Some(2), "{err}");
    assert!(err.contains("status"), "{err}");
}

#[test]
fn check_prints_the_effective_configuration_without_secrets() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let text = "[[auth.users]]\nname = \"ann\"\npassword = \"hunter2\"\ntags = [\"monitoring\"]\n";
    std::fs::write(dir.path().join("c.toml"), text).expect("write config");
    let (code, out, err) = run(&["--config", "c.toml", "--check"], &[], dir.path());
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("ann") && !out.contains("hunter2"), "{out}");
}

#[test]
fn pub_sub_status_and_queues_work_against_a_running_server() {
    let gateway = Gateway::start();
    let url = format!("http://{}", gateway.address("http"));
    let dir = tempfile::tempdir().expect("temporary directory");
    let (code, out, err) = run(
        &["pub", "news", r#"{"n":1}"#, "--content-type", "application/json", "--url", &url],
        &[],
        dir.path(),
    );
    assert_eq!(code, Some(0), "{out}{err}");
    let (code, out, err) =
        run(&["sub", "news", "--from", "earliest", "--count", "1", "--url", &url], &[], dir.path());
    assert_eq!(code, Some(0), "{err}");
    let event: serde_json::Value = serde_json::from_str(out.trim()).expect("one JSON line");
    assert_eq!(event["data"], json!({"n": 1}));
    let (code, out, _) = run(&["status", "--url", &url], &[], dir.path());
    assert_eq!(code, Some(0));
    assert!(out.contains("news") || out.contains("topics"), "{out}");
    let (code, out, _) = run(&["queues", "--json", "--url", &url], &[], dir.path());
    assert_eq!(code, Some(0));
    assert!(serde_json::from_str::<serde_json::Value>(&out).is_ok(), "{out}");
    let list = |args: &[&str]| {
        let (code, out, err) = run(&[args, &["--json", "--url", &url]].concat(), &[], dir.path());
        assert_eq!(code, Some(0), "{args:?}: {err}");
        let response: serde_json::Value = serde_json::from_str(&out).expect("valid JSON");
        let rows = response[args[0]].as_array().expect("a list").clone();
        rows.iter().map(|row| row["name"].as_str().expect("a name").to_owned()).collect::<Vec<_>>()
    };
    let mut client = harness::messagex::MessageX::connect(&gateway.address("messagex"));
    for queue in ["orders.eu", "orders.us", "mail"] {
        client.declare(queue);
    }
    client.publish("orders.us", &json!(1));
    client.consume("mail", 1);
    assert_eq!(list(&["queues"]), ["mail", "orders.eu", "orders.us"]);
    assert_eq!(list(&["queues", "orders*"]), ["orders.eu", "orders.us"]);
    assert_eq!(list(&["queues", "*.us", "--nonempty"]), ["orders.us"]);
    assert_eq!(list(&["queues", "--unused"]), ["orders.eu", "orders.us"]);
    assert_eq!(list(&["topics", "--nonempty"]), ["news"]);
    assert!(list(&["topics", "none"]).is_empty());
    assert_eq!(list(&["exchanges", "amq.*", "--kind", "headers"]), ["amq.headers", "amq.match"]);
    let (code, out, _) = run(&["exchanges", "amq.m*", "--url", &url], &[], dir.path());
    assert_eq!(code, Some(0));
    assert!(out.lines().count() == 2 && out.contains("amq.match") && out.contains("headers"), "{out}");

    // The local port of a client socket is reserved for this test and refuses connections.
    let socket = TcpStream::connect(gateway.address("http")).expect("connect");
    let closed = socket.local_addr().expect("address").to_string();
    let (code, _, err) = run(&["status", "--url", &format!("http://{closed}")], &[], dir.path());
    assert_eq!(code, Some(1));
    assert!(err.contains(&closed), "{err}");
}

#[test]
fn configured_users_and_tokens_control_access() {
    let config = r#"
[[auth.users]]
name = "ann"
password = "secret"
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]

[[auth.tokens]]
name = "reader"
token = "t0ken"
permissions = [{ vhost = "/", read = "open\\..*" }]
"#;
    let gateway = Gateway::start_with(Options::default().config(config));
    let address = gateway.address("http");
    let get = |query: &str, token: Option<&str>| {
        let value = token.map(|t| format!("Bearer {t}")).unwrap_or_default();
        let headers: Vec<(&str, &str)> = token.iter().map(|_| ("Authorization", value.as_str())).collect();
        let stream =
            http::open(&address, "GET", &format!("/v1/sse?{query}"), &headers, b"").expect("response");
        (stream.status, stream.headers)
    };
    let (status, headers) = get("topic=open.a", None);
    assert_eq!(status, 401);
    assert!(headers.iter().any(|(n, v)| n == "www-authenticate" && v.starts_with("Bearer")), "{headers:?}");
    assert_eq!(get("topic=open.a", Some("wrong")).0, 401);
    assert_eq!(get("topic=open.a", Some("t0ken")).0, 200);
    assert_eq!(get("topic=closed", Some("t0ken")).0, 403);

    let mut client = harness::messagex::MessageX::connect(&gateway.address("messagex"));
    assert_eq!(client.fails("QUEUE_LIST", json!({})), "UNAUTHORIZED");
    assert_eq!(client.fails("AUTH", json!({"username": "ann", "password": "no"})), "AUTH_FAILED");
    client.ok("AUTH", json!({"username": "ann", "password": "secret"}));
    client.declare("q");
    let mut client = harness::messagex::MessageX::connect(&gateway.address("messagex"));
    client.ok("AUTH", json!({"token": "t0ken"}));
    assert_eq!(client.fails("QUEUE_DECLARE", json!({"name": "other", "durable": true})), "FORBIDDEN");
}
