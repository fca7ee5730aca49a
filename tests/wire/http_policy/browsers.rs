//! Which web pages may use a server without credentials.

use harness::gateway::run;

use super::{Headers, TOKEN, start};

const BROWSER: (&str, &str) = ("User-Agent", "Mozilla/5.0 AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140");
const FOREIGN_ORIGIN: (&str, &str) = ("Origin", "http://other.example");
const FOREIGN_HOST: (&str, &str) = ("Host", "other.example");
const CROSS_SITE: (&str, &str) = ("Sec-Fetch-Site", "cross-site");
const PUBLISH: &str = "http POST /v1/topics/t/events";

#[test]
fn foreign_origins_are_rejected_on_every_listener() {
    let gateway = start("");
    assert_eq!(
        gateway.http_on("bunqueue-http").send_text("POST /queues/q/jobs", r#"{"data":7}"#).status,
        200
    );
    let routes = [
        PUBLISH,
        "http GET /v1/sse?queue=q",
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
fn token_or_explicit_setting_allows_any_origin() {
    let page = [FOREIGN_ORIGIN, FOREIGN_HOST];
    for config in ["[auth]\nallow_anonymous = true", "[protocols.cloudevents]\ncors_origins = ['*']"] {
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
