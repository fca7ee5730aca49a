//! Which web pages may use a server without credentials.

use harness::gateway::run;

use super::{Headers, TOKEN, send, start, status};

const BROWSER: (&str, &str) = ("User-Agent", "Mozilla/5.0 AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140");
const FOREIGN_ORIGIN: (&str, &str) = ("Origin", "http://other.example");
const FOREIGN_HOST: (&str, &str) = ("Host", "other.example");
const CROSS_SITE: (&str, &str) = ("Sec-Fetch-Site", "cross-site");
const PUBLISH: &str = "http POST /v1/topics/t/events";

#[test]
fn foreign_origins_are_rejected_on_every_listener() {
    let gateway = start("");
    assert_eq!(send(&gateway, "bunqueue-http POST /queues/q/jobs", &[], r#"{"data":7}"#).status, 200);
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
            let response = send(&gateway, route, headers, "");
            assert_eq!(response.status, 403, "{route} {headers:?}");
            assert_eq!(response.json()["code"], code, "{route} {headers:?}");
            assert_eq!(response.header("access-control-allow-origin"), None);
        }
    }
    assert_eq!(send(&gateway, "bunqueue-http GET /queues/q/jobs", &[], "").json()["job"]["data"], 7);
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
        assert_eq!(status(&gateway, PUBLISH, headers), 202, "{headers:?}");
    }
    assert_eq!(status(&gateway, "http GET /", &[BROWSER, CROSS_SITE]), 200);
    assert_eq!(status(&gateway, "http GET /admin/v1/queues", requests[0]), 403);
    for route in ["bunqueue-http GET /queues", "eventmesh-http GET /events/poll?clientId=c&timeoutMs=0"] {
        let response = send(&gateway, route, requests[0], "");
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
    assert_eq!(status(&gateway, "http GET /admin/v1/queues", &same_origin), 200);
    assert_eq!(status(&gateway, "http GET /a2a/tasks", &[("Origin", "https://app.example")]), 200);
    assert_eq!(status(&gateway, "bunqueue-http GET /queues", &jobs), 200);
    assert_eq!(status(&gateway, PUBLISH, &jobs), 403, "listed for another listener");
    assert_eq!(status(&gateway, PUBLISH, &[("Origin", "http://app.example")]), 403, "another scheme");
    assert_eq!(status(&gateway, PUBLISH, &[same_origin[0], ("Sec-Fetch-Site", "same-site")]), 403);
}

#[test]
fn token_or_explicit_setting_allows_any_origin() {
    let page = [FOREIGN_ORIGIN, FOREIGN_HOST];
    for config in ["[auth]\nallow_anonymous = true", "[protocols.cloudevents]\ncors_origins = ['*']"] {
        let gateway = start(config);
        assert_eq!(status(&gateway, PUBLISH, &page), 202, "{config}");
        assert_eq!(status(&gateway, "http GET /a2a/tasks", &page), 200, "{config}");
        assert_eq!(status(&gateway, "http GET /admin/v1/queues", &page), 403, "{config}");
    }
    let gateway = start(TOKEN);
    assert_eq!(status(&gateway, &format!("{PUBLISH}?access_token=secret"), &page), 202);
    assert_eq!(status(&gateway, PUBLISH, &page), 401);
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
