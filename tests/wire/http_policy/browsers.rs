//! Which web pages may use a listener that admits anonymous clients.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::gateway::run;
use harness::wait::WAIT_MAX;

use super::{Headers, TOKEN, start};

const BROWSER: (&str, &str) = ("User-Agent", "Mozilla/5.0 AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140");
const FOREIGN_ORIGIN: (&str, &str) = ("Origin", "http://other.example");
const FOREIGN_HOST: (&str, &str) = ("Host", "other.example");
const CROSS_SITE: (&str, &str) = ("Sec-Fetch-Site", "cross-site");
const PUBLISH: &str = "http POST /v1/topics/t/events";

#[test]
fn foreign_origins_are_rejected_on_every_listener() {
    assert_foreign_origins_are_rejected("");
}

#[test]
fn allow_anonymous_admits_no_foreign_origin() {
    assert_foreign_origins_are_rejected("auth.allow_anonymous = true");
    assert_foreign_origins_are_rejected(&format!("auth.allow_anonymous = true\n{TOKEN}"));
}

fn assert_foreign_origins_are_rejected(config: &str) {
    let gateway = start(&format!("listeners.amqp-http.addr = '127.0.0.1:0'\n{config}"));
    assert_eq!(
        gateway.http_on("bunqueue-http").send_text("POST /queues/q/jobs", r#"{"data":7}"#).status,
        200
    );
    let routes = [
        PUBLISH,
        "http GET /v1/sse?queue=q&ack=auto",
        "http GET /v1/ws",
        "http GET /v1/subscriptions",
        "http GET /a2a/tasks",
        "http GET /admin/v1/queues",
        "http GET /metrics",
        "bunqueue-http GET /queues/q/jobs",
        "bunqueue-http GET /queues/q/jobs?access_token=unknown",
        "bunqueue-http POST /queues/q/obliterate",
        "bunqueue-http GET /ws",
        "eventmesh-http POST /",
        "eventmesh-http POST /eventmesh/publish",
        "eventmesh-ws GET /events/stream?clientId=c",
        "eventmesh-admin GET /admin/health",
        "eventmesh-a2a GET /a2a/agents",
        "messagex-http GET /api/queues",
        "amqp-http GET /api/queues",
        "http DELETE /v1/topics/t/history",
        "http GET /mqtt",
        "http GET /ws",
    ];
    let guest = ("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q=");
    let requests: [(Headers<'_>, &str); 10] = [
        (&[FOREIGN_ORIGIN], "origin_refused"),
        (&[FOREIGN_ORIGIN, guest], "origin_refused"),
        (&[("Origin", "null")], "origin_refused"),
        (&[("Origin", "http://localhost.other.example")], "origin_refused"),
        (&[CROSS_SITE], "origin_refused"),
        (&[BROWSER, ("Referer", "http://other.example/a.localhost")], "origin_refused"),
        (&[FOREIGN_ORIGIN, FOREIGN_HOST], "host_refused"),
        (&[BROWSER, FOREIGN_HOST], "host_refused"),
        (&[BROWSER, FOREIGN_HOST, ("X-Forwarded-Host", "localhost")], "host_refused"),
        (&[BROWSER, ("Host", "0.0.0.0:8080")], "host_refused"),
    ];
    for route in routes {
        for (headers, code) in requests {
            let response = gateway.http().headers(headers).send_text(route, "");
            assert_eq!(response.status, 403, "{route} {headers:?}");
            assert_eq!(response.json()["code"], code, "{route} {headers:?}");
            assert_eq!(response.header("access-control-allow-origin"), None);
            assert!(response.text().contains("http.allowed_"), "{}", response.text());
        }
    }
    assert_eq!(gateway.http_on("bunqueue-http").fetch("/queues/q/jobs").json()["job"]["data"], 7);
}

#[test]
fn loopback_pages_links_and_other_clients_are_served() {
    let gateway = start("");
    let requests: [Headers<'_>; 7] = [
        &[("Origin", "http://localhost:3000"), CROSS_SITE],
        &[("Origin", "https://[::1]"), ("Host", "app.localhost:1")],
        &[("Referer", "http://127.0.0.2:3000/page"), CROSS_SITE],
        &[BROWSER, ("Sec-Fetch-Site", "none")],
        &[FOREIGN_HOST],
        &[FOREIGN_HOST, ("User-Agent", "node"), ("Sec-Fetch-Mode", "cors")],
        &[FOREIGN_HOST, ("User-Agent", "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4")],
    ];
    for headers in requests {
        assert_eq!(gateway.http().headers(headers).open_bytes(PUBLISH, b"").status, 202, "{headers:?}");
    }
    assert_eq!(gateway.http().headers(&[BROWSER, CROSS_SITE]).open_bytes("GET /", b"").status, 200);
    assert_eq!(gateway.admin().headers(requests[0]).fetch("/queues").status, 403);
    for route in ["bunqueue-http GET /queues", "eventmesh-http GET /events/poll?clientId=c&timeoutMs=0"] {
        let response = gateway.http().headers(requests[0]).send_text(route, "");
        assert_eq!(response.status, 200, "{route}: {}", response.text());
        assert_eq!(response.header("access-control-allow-origin"), Some("http://localhost:3000"), "{route}");
    }
}

#[test]
fn listed_hosts_and_origins_are_served() {
    let gateway = start(
        "[http]\nallowed_hosts = ['Broker.example']\nallowed_origins = ['https://app.example']\n\
         [protocols.bunqueue]\ncors_origins = ['https://jobs.example']\n",
    );
    let same_origin = [("Host", "broker.example:81"), ("Origin", "http://broker.example:81")];
    let jobs = [("Origin", "https://jobs.example")];
    assert_eq!(gateway.admin().headers(&same_origin).fetch("/queues").status, 200);
    assert_eq!(
        gateway.http().header("Origin", "https://app.example").open_bytes("GET /a2a/tasks", b"").status,
        200
    );
    assert_eq!(gateway.http_on("bunqueue-http").headers(&jobs).open_bytes("GET /queues", b"").status, 200);
    assert_eq!(
        gateway.http().headers(&jobs).open_bytes(PUBLISH, b"").status,
        403,
        "listed for another listener"
    );
    assert_eq!(
        gateway.http().header("Origin", "http://app.example").open_bytes(PUBLISH, b"").status,
        403,
        "another scheme"
    );
    assert_eq!(
        gateway
            .http()
            .headers(&[same_origin[0], ("Sec-Fetch-Site", "same-site")])
            .open_bytes(PUBLISH, b"")
            .status,
        403
    );
}

#[test]
fn only_a_name_in_public_dns_counts_as_rebinding() {
    let gateway = start("auth.allow_anonymous = true\nhttp.allowed_origins = ['https://app.example']");
    for (host, origin, status) in [
        ("192.0.2.1:8080", "http://192.0.2.1:8080", 202),
        ("broker:8080", "http://broker:8080", 202),
        ("broker.example", "https://app.example", 202),
        ("broker.example", "http://broker.example", 403),
        ("192.0.2.1:8080", "http://192.0.2.1:3000", 403),
    ] {
        let page = [BROWSER, ("Host", host), ("Origin", origin)];
        assert_eq!(gateway.http().headers(&page).open_bytes(PUBLISH, b"").status, status, "{page:?}");
    }
}

#[test]
fn an_anonymous_user_serves_listed_pages_and_libraries_but_no_rebound_page() {
    let gateway = start(
        "http.allowed_origins = ['http://pi.example:8123']\n\
         auth.users = [{ name = 'devices', permissions = [{ read = '.*' }] }]\n\
         listeners.mqtt-ws = { addr = '127.0.0.1:0', anonymous_user = 'devices' }",
    );
    let handshake = [
        ("Host", "pi.example:9001"),
        ("Connection", "Upgrade"),
        ("Upgrade", "websocket"),
        ("Sec-WebSocket-Version", "13"),
        ("Sec-WebSocket-Key", "AAAAAAAAAAAAAAAAAAAAAA=="),
        ("Sec-WebSocket-Protocol", "mqtt"),
    ];
    let own_origin = ("Origin", "http://pi.example:9001");
    let clients: [(Headers<'_>, u16); 4] = [
        (&[BROWSER, ("Origin", "http://pi.example:8123")], 101),
        (&[own_origin], 101),
        (&[BROWSER, own_origin], 403),
        (&[BROWSER, FOREIGN_ORIGIN], 403),
    ];
    for (headers, status) in clients {
        let head: String =
            handshake.iter().chain(headers).map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let mut socket = TcpStream::connect(gateway.address("mqtt-ws")).expect("connect");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("set socket option");
        write!(socket, "GET /mqtt HTTP/1.1\r\n{head}\r\n").expect("write");
        let mut start = [0; 12];
        socket.read_exact(&mut start).expect("a status line");
        assert_eq!(String::from_utf8_lossy(&start), format!("HTTP/1.1 {status}"), "{headers:?}");
    }
}

#[test]
fn token_or_explicit_setting_allows_any_origin() {
    let page = [FOREIGN_ORIGIN, FOREIGN_HOST];
    for config in [
        "http.allowed_origins = ['*']\nauth.allow_anonymous = true",
        "[protocols.cloudevents]\ncors_origins = ['*']",
    ] {
        let gateway = start(config);
        assert_eq!(gateway.http().headers(&page).open_bytes(PUBLISH, b"").status, 202, "{config}");
        assert_eq!(gateway.http().headers(&page).open_bytes("GET /a2a/tasks", b"").status, 200, "{config}");
        assert_eq!(gateway.admin().headers(&page).fetch("/queues").status, 403, "{config}");
    }
    let gateway = start(TOKEN);
    assert_eq!(
        gateway.http().headers(&page).open_bytes(&format!("{PUBLISH}?access_token=secret"), b"").status,
        202
    );
    assert_eq!(gateway.http().headers(&page).open_bytes(PUBLISH, b"").status, 401);
}

#[test]
fn errors_name_the_invalid_policy_setting() {
    let folder = tempfile::tempdir().expect("directory");
    for (key, value) in [
        ("allowed_hosts", "broker.example:80"),
        ("allowed_hosts", "https://broker.example"),
        ("allowed_origins", "app.example"),
        ("allowed_origins", "https://app.example/page"),
        ("trusted_proxies", "10.0.0.0/33"),
    ] {
        std::fs::write(folder.path().join("c.toml"), format!("[http]\n{key} = [{value:?}]")).expect("write");
        let (code, _, error) = run(&["--check", "--config", "c.toml"], &[], folder.path());
        assert_eq!(code, Some(2), "{error}");
        assert!(error.contains(&format!("http.{key} = {value:?}: expected")), "{error}");
    }
}
