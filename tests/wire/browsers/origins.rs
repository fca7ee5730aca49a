//! One origin policy for HTTP, SSE and WebSocket.

use harness::gateway::run;
use harness::http::{self};
use harness::wait::wait_until;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use serde_json::json;

pub(super) type Headers<'a> = &'a [(&'a str, &'a str)];

/// Configures the administrator token `secret`, and JWTs as the access table signs them.
pub(super) const LOGINS: &str = r#"
[auth.jwt]
issuer = "test"
audience = "framegate"
keys = [{ algorithm = "HS256", secret = "a-secret-that-has-at-least-32-bytes" }]
[[auth.tokens]]
name = "admin"
token = "secret"
tags = ["administrator"]
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
"#;
pub(super) const ADMIN: (&str, &str) = ("Authorization", "Bearer secret");

pub(super) fn start(config: &str) -> Gateway {
    Gateway::start_with(Options::default().config(config))
}

/// Returns the body of a request. An event's data is the name of its topic.
pub(super) fn body_of(route: &str) -> &[u8] {
    route.split('/').nth(3).filter(|_| route.starts_with("POST ")).unwrap_or_default().as_bytes()
}

/// Opens `/v1/ws`, or returns the status of the refusal.
pub(super) fn socket(gateway: &Gateway, query: &str, headers: Headers<'_>) -> Result<Ws, u16> {
    let path = format!("/v1/ws?{query}");
    Ws::try_open_with(&gateway.address("http"), &path, "framegate.v1.json", headers).map_err(|error| {
        match *error {
            tungstenite::Error::Http(response) => response.status().as_u16(),
            other => panic!("{other}"),
        }
    })
}

/// Returns what `--check` prints about a configuration that it must refuse.
pub(super) fn refusal(config: &str) -> String {
    let folder = tempfile::tempdir().expect("a directory");
    std::fs::write(folder.path().join("c.toml"), config).expect("a file");
    let (code, _, error) = run(&["--check", "--config", "c.toml"], &[], folder.path());
    assert_eq!(code, Some(2), "{config}: {error}");
    error
}

/// Checks that HTTP, SSE and WebSocket treat `origin` alike.
fn assert_access(gateway: &Gateway, query: &str, origin: &str, is_allowed: bool) {
    let headers = [("Origin", origin)];
    let published = gateway.http().headers(&headers).header("Content-Type", "text/plain").send_bytes(
        &format!("POST /v1/topics/t/events?{query}"),
        body_of(&format!("POST /v1/topics/t/events?{query}")),
    );
    let stream = gateway
        .http()
        .headers(&headers)
        .header("Content-Type", "text/plain")
        .open_bytes(&format!("GET /v1/sse?topic=t&{query}"), b"")
        .status;
    let hello = socket(gateway, query, &headers).map(|mut ws| ws.call(json!({"op": "hello"}))["op"].clone());
    let expected = if is_allowed { (202, 200, Ok(json!("welcome"))) } else { (403, 403, Err(403)) };
    assert_eq!((published.status, stream, hello), expected, "{origin}");
    let shared = published.header("access-control-allow-origin");
    assert_eq!(
        shared.is_some_and(|value| value == "*" || value == origin),
        is_allowed,
        "{origin}: {shared:?}"
    );
}

const ENTRIES: &str =
    "['https://*.example.org', 'http://dev.example:*', 'capacitor://app', 'chrome-extension://abcdef']";
const MATCHING: [&str; 5] = [
    "https://pr-7.example.org",
    "https://a.b.example.org",
    "http://dev.example:5173",
    "capacitor://app",
    "chrome-extension://abcdef",
];
const FOREIGN: [&str; 7] = [
    "https://example.org",
    "https://badexample.org",
    "https://a.example.org.other.example",
    "http://a.example.org",
    "https://a.example.org:8443",
    "chrome-extension://other",
    "null",
];
const LOOPBACK: [&str; 4] =
    ["http://localhost:5173", "http://[::1]:3000", "capacitor://localhost", "tauri://localhost"];

#[test]
fn loopback_and_allowed_origins_may_use_every_transport() {
    let gateway = start(&format!("[http]\nallowed_origins = {ENTRIES}\n"));
    for (origins, is_allowed) in [(&LOOPBACK[..], true), (&MATCHING, true), (&FOREIGN, false)] {
        for origin in origins {
            assert_access(&gateway, "", origin, is_allowed);
            let headers = [("Origin", *origin)];
            for (listener, route) in [
                ("bunqueue-http", "GET /queues"),
                ("eventmesh-http", "GET /events/poll?clientId=c&timeoutMs=0"),
            ] {
                let status = gateway
                    .http_on(listener)
                    .headers(&headers)
                    .header("Content-Type", "text/plain")
                    .open_bytes(route, body_of(route))
                    .status;
                assert_eq!(status, if is_allowed { 200 } else { 403 }, "{listener} {origin}");
            }
            assert_eq!(
                gateway
                    .admin()
                    .headers(&headers)
                    .header("Content-Type", "text/plain")
                    .fetch("/queues")
                    .status,
                403,
                "{origin}"
            );
            let module =
                gateway.http().headers(&headers).header("Content-Type", "text/plain").fetch("/v1/client.js");
            assert_eq!(
                (module.status, module.header("access-control-allow-origin")),
                (200, Some("*")),
                "{origin}"
            );
        }
    }
}

#[test]
fn any_page_may_use_a_token_but_not_a_password_that_the_browser_remembers() {
    let user = "[[auth.users]]\nname = 'ann'\npassword = 'a'\npermissions = [{ vhost = '/', read = '.*' }]\n";
    let gateway = start(&format!("[http]\nallowed_origins = ['https://app.example']\n{LOGINS}{user}"));
    for origin in [LOOPBACK[0], "https://other.example", "null"] {
        assert_access(&gateway, "access_token=secret", origin, true);
    }
    for (origin, expected) in [("https://app.example", "welcome"), ("https://other.example", "error")] {
        let headers = [("Origin", origin), ("Authorization", "Basic YW5uOmE=")];
        let reply = socket(&gateway, "", &headers).expect("a socket").call(json!({"op": "hello"}));
        assert_eq!(reply["op"], expected, "{origin}: {reply}");
    }
}

#[test]
fn a_wildcard_in_cors_origins_admits_no_remembered_password() {
    let user = "[[auth.users]]\nname = 'ann'\npassword = 'a'\npermissions = [{ vhost = '/', read = '.*' }]\n";
    let origins = "[protocols.cloudevents]\ncors_origins = ['*', 'https://app.example']\n";
    let gateway = start(&format!("{origins}{LOGINS}{user}"));
    for (origin, expected) in [("https://app.example", "welcome"), ("https://other.example", "error")] {
        let headers = [("Origin", origin), ("Authorization", "Basic YW5uOmE=")];
        let reply = socket(&gateway, "", &headers).expect("a socket").call(json!({"op": "hello"}));
        assert_eq!(reply["op"], expected, "{origin}: {reply}");
    }
}

#[test]
fn a_foreign_page_changes_nothing_with_a_password_unless_it_passed_a_preflight() {
    let user =
        "[[auth.users]]\nname = 'ann'\npassword = 'a'\npermissions = [{ write = '.*', read = '.*' }]\n";
    let gateway = start(&format!("[http]\nallowed_origins = ['*', 'https://app.example']\n{LOGINS}{user}"));
    let status = |listener: &str, route: &str, headers: Headers<'_>| {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let headers = [headers, &[("Authorization", "Basic YW5uOmE=")]].concat();
        http::open(&gateway.address(listener), method, path, &headers, b"").expect(route).status
    };
    let foreign = ("Origin", "https://other.example");
    let own = format!("http://{}", gateway.address("http"));
    let publish = "POST /v1/topics/t/events";
    let poll = "GET /v1/queues/q/events";
    for (listener, route) in [
        ("http", publish),
        ("http", "POST /v1/acks"),
        ("http", "POST /a2a/tasks"),
        ("http", poll),
        ("http", "GET /v1/sse?queue=q&ack=auto"),
        ("bunqueue-http", "POST /queues/q/pause"),
        ("bunqueue-http", "GET /queues/q/jobs"),
        ("eventmesh-http", "POST /eventmesh/publish/t"),
        ("eventmesh-http", "GET /events/poll?clientId=c&timeoutMs=0"),
    ] {
        assert_eq!(status(listener, route, &[foreign]), 403, "{route}");
        for headers in
            [&[][..], &[("Origin", "https://app.example")], &[foreign, ("X-Requested-With", "page")]]
        {
            assert_ne!(status(listener, route, headers), 403, "{route} {headers:?}");
        }
    }
    let browser = ("User-Agent", "Mozilla/5.0 (KHTML, like Gecko)");
    let language = ("Accept-Language", "en");
    for (route, headers, is_refused) in [
        (publish, &[foreign, ("Content-Type", "Text/Plain; a=application/json")][..], true),
        (publish, &[foreign, ("Content-Type", "application/x-www-form-urlencoded")], true),
        (publish, &[("Origin", "null")], true),
        (publish, &[foreign, ("Content-Type", "application/json")], false),
        (publish, &[("Origin", &own)], false),
        (publish, &[("Origin", "https://proxy.example"), ("Sec-Fetch-Site", "same-origin")], false),
        (publish, &[browser, language], false),
        (poll, &[("Sec-Fetch-Site", "cross-site")], true),
        (poll, &[browser, language], true),
        (poll, &[browser, ("Accept-Language", "")], true),
        (poll, &[browser, language, ("Referer", &own)], false),
        ("GET /v1/topics/t/history", &[foreign], false),
        ("GET /v1/sse?topic=t", &[foreign], false),
    ] {
        assert_eq!(status("http", route, headers) == 403, is_refused, "{route} {headers:?}");
    }
    let refusal = gateway
        .http()
        .headers(&[foreign, ("Authorization", "Basic YW5uOmE=")])
        .header("Content-Type", "text/plain")
        .send_bytes(publish, body_of(publish));
    assert_eq!(refusal.header("access-control-allow-origin"), Some("*"));
    assert!(refusal.text().contains("X-Requested-With"), "{}", refusal.text());
}

#[test]
fn eventmesh_takes_its_own_list_of_origins() {
    let gateway = start("[protocols.eventmesh]\ncors_origins = ['https://app.example']\n");
    for (origin, expected) in [("https://app.example", 200), (LOOPBACK[0], 403)] {
        let route = "GET /events/poll?clientId=c&timeoutMs=0";
        assert_eq!(
            gateway
                .http_on("eventmesh-http")
                .header("Origin", origin)
                .header("Content-Type", "text/plain")
                .open_bytes(route, body_of(route))
                .status,
            expected,
            "{origin}"
        );
    }
}

#[test]
fn cors_origins_replaces_the_default_and_refusals_are_logged_and_counted() {
    let gateway = start(&format!(
        "[http]\nallowed_origins = ['*', 'https://app.example']\n[protocols.cloudevents]\ncors_origins = {ENTRIES}\n{LOGINS}"
    ));
    let own = format!("http://{}", gateway.address("http"));
    for origin in MATCHING.into_iter().chain(["https://app.example", &own]) {
        assert_access(&gateway, "access_token=secret", origin, true);
    }
    let refused = || gateway.metric("framegate_listener_origins_refused_total");
    assert_eq!(refused(), 0.0);
    assert_access(&gateway, "access_token=secret", LOOPBACK[0], false);
    let preflight = [("Origin", "https://\"\u{9b}.example"), ("Access-Control-Request-Method", "POST")];
    assert_eq!(
        gateway
            .http()
            .headers(&preflight)
            .header("Content-Type", "text/plain")
            .send_bytes("OPTIONS /v1/events", b"")
            .header("access-control-allow-origin"),
        None
    );
    let log =
        wait_until("the warnings", || Some(gateway.log()).filter(|log| log.contains(r#"\"\u{9b}.example"#)));
    let line = log.lines().find(|line| line.contains(LOOPBACK[0])).expect(&log);
    assert!(
        line.contains("WARN") && line.contains("http.allowed_origins") && !log.contains('\u{9b}'),
        "{log}"
    );
    assert_eq!(refused(), 4.0);

    for index in 0..100 {
        assert_eq!(
            gateway
                .http()
                .header("Origin", &format!("https://{index}.example"))
                .header("Content-Type", "text/plain")
                .open_bytes("POST /v1/events", b"")
                .status,
            403
        );
    }
    assert_eq!(refused(), 104.0);
    // Ten lines a minute, and a slow machine may take several.
    assert!(gateway.log().matches("is not allowed").count() <= 50, "{}", gateway.log());
}

#[test]
fn a_page_can_read_the_headers_of_responses_and_of_errors() {
    let gateway = start(LOGINS);
    let origin = ("Origin", "https://other.example");
    for _ in 0..2 {
        assert_eq!(
            gateway
                .http()
                .headers(&[ADMIN])
                .header("Content-Type", "text/plain")
                .open_bytes("POST /v1/topics/t/events", b"t")
                .status,
            202
        );
    }
    let page = gateway
        .http()
        .headers(&[ADMIN, origin])
        .header("Content-Type", "text/plain")
        .fetch("/v1/topics/t/history?limit=1");
    assert!(page.header("framegate-next").is_some(), "{:?}", page.headers);
    let responses = [
        (200, page),
        (
            401,
            gateway.http().headers(&[origin]).header("Content-Type", "text/plain").fetch("/v1/sse?topic=t"),
        ),
        (404, gateway.http().headers(&[origin]).header("Content-Type", "text/plain").fetch("/v1/missing")),
        // The listener refuses this one before any route sees it.
        (
            415,
            gateway
                .http()
                .headers(&[ADMIN, origin, ("Content-Encoding", "unknown")])
                .header("Content-Type", "text/plain")
                .publish_bytes("t", b"t"),
        ),
    ];
    for (status, response) in responses {
        assert_eq!((response.status, response.header("access-control-allow-origin")), (status, Some("*")));
        let exposed = response.header("access-control-expose-headers").expect("exposed headers");
        for name in
            ["framegate-next", "framegate-stream", "x-framegate-resume", "retry-after", "www-authenticate"]
        {
            assert!(exposed.split(", ").any(|listed| listed == name), "{status}: {name} is not in {exposed}");
        }
    }
    let preflight = gateway
        .http()
        .headers(&[origin, ("Access-Control-Request-Method", "GET")])
        .header("Content-Type", "text/plain")
        .send_bytes("OPTIONS /v1/sse", b"");
    let allowed = preflight.header("access-control-allow-headers").expect("allowed headers");
    for name in ["authorization", "last-event-id", "prefer", "idempotency-key", "x-requested-with"] {
        assert!(allowed.split(", ").any(|listed| listed == name), "{name} is not in {allowed}");
    }
}

#[test]
fn an_invalid_entry_is_refused_by_name() {
    for (section, key, entry) in [
        ("http", "allowed_origins", "https://*example.org"),
        ("protocols.cloudevents", "cors_origins", "https://a.*.example"),
        ("protocols.eventmesh", "cors_origins", "https://a.*.example"),
        ("http", "allowed_origins", "https://a.example:99999"),
        ("protocols.cloudevents", "cors_origins", "https://a.example:port"),
        ("protocols.bunqueue", "cors_origins", "app.example"),
    ] {
        let error = refusal(&format!("[{section}]\n{key} = ['https://app.example', {entry:?}]"));
        assert!(error.contains(&format!("{key} = {entry:?}: expected")), "{error}");
    }
}
