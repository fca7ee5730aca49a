//! Logins with a cookie. `access/pages.rs` tries one on every route.

use harness::Gateway;
use harness::sse::Sse;
use harness::wait::wait_until;
use serde_json::{Value, json};

use super::origins::{ADMIN, Headers, LOGINS, body_of, refusal, socket, start};
use crate::access::fixture::jwt;

const APP: (&str, &str) = ("Origin", "https://app.example.org");
const HOST: (&str, &str) = ("Host", "push.example.org");
const HISTORY: &str = "GET /v1/topics/t/history";

fn start_with_cookie() -> Gateway {
    let config = "[http]\nlogin_cookie = 'login'\nallowed_origins = ['*', 'https://app.example.org']\n";
    let gateway = start(&format!("{config}{LOGINS}"));
    assert_eq!(
        gateway
            .http()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .open_bytes("POST /v1/topics/t/events", b"t")
            .status,
        202
    );
    gateway
}

fn first_reply(gateway: &Gateway, query: &str, headers: Headers<'_>, op: Value) -> Value {
    socket(gateway, query, headers).expect("a socket").call(op)
}

#[test]
fn only_scripts_of_a_listed_origin_or_of_the_server_can_use_the_cookie() {
    let gateway = start_with_cookie();
    let token = jwt("ann", "read:topic:t write:topic:t", 3600.0);
    let cookie = format!("theme=d\u{e4}rk; not-login=x; login={token}");
    let site = |value| ("Sec-Fetch-Site", value);
    let dest = |value| ("Sec-Fetch-Dest", value);
    let own_page = ("Referer", "http://push.example.org/page");
    let stream = ("Accept", "text/event-stream");
    let trusted: [Headers<'_>; 5] = [
        &[APP, site("same-site")],
        &[("Origin", "http://push.example.org")],
        &[site("same-origin"), dest("empty")],
        &[own_page, stream],
        &[own_page, ("X-Requested-With", "fetch")],
    ];
    let foreign: [Headers<'_>; 16] = [
        // Scripts, forms and WebSockets name their origin.
        &[("Origin", "https://other.example")],
        &[("Origin", "https://blog.example.org"), site("same-site")],
        &[("Origin", "http://app.example.org")],
        &[("Origin", "http://push.example.org:81")],
        &[("Origin", "http://push.example.org"), site("cross-site")],
        &[("Origin", "http://localhost:5173")],
        &[("Origin", "null"), own_page, stream],
        // Images, frames, links, redirects and fetches without CORS do not.
        &[site("cross-site"), dest("empty"), own_page, stream],
        &[site("same-site"), dest("script")],
        &[site("none"), dest("document")],
        &[site("same-origin"), dest("image")],
        &[("Referer", "http://push.example.org.other.example/"), stream],
        &[("Referer", "https://app.example.org/")],
        &[own_page],
        &[stream, ("X-Requested-With", "com.example.webview")],
        &[],
    ];
    for (pages, is_trusted) in [(&trusted[..], true), (&foreign, false)] {
        for page in pages {
            let headers = [&[HOST, ("Cookie", &cookie)], *page].concat();
            let statuses = [HISTORY, "GET /v1/sse?topic=t", "POST /v1/topics/t/events"].map(|route| {
                gateway
                    .http()
                    .headers(&headers)
                    .header("Content-Type", "text/plain")
                    .open_bytes(route, body_of(route))
                    .status
            });
            assert_eq!(statuses, if is_trusted { [200, 200, 202] } else { [401; 3] }, "{page:?}");
            let cookie = format!("login={token}");
            let headers = [&[HOST, ("Cookie", &cookie)], *page].concat();
            let reply = first_reply(&gateway, "", &headers, json!({"op": "hello"}));
            assert_eq!(reply["op"], if is_trusted { "welcome" } else { "error" }, "{page:?}: {reply}");
        }
    }

    let history = gateway
        .http()
        .headers(&[APP, ("Cookie", &cookie)])
        .header("Content-Type", "text/plain")
        .send_bytes(HISTORY, body_of(HISTORY));
    let names = ["access-control-allow-origin", "access-control-allow-credentials", "cache-control"];
    assert_eq!(names.map(|name| history.header(name)), [Some(APP.1), Some("true"), Some("no-store")]);
    let other = gateway
        .http()
        .headers(&[foreign[0][0], ("Cookie", &cookie)])
        .header("Content-Type", "text/plain")
        .send_bytes(HISTORY, body_of(HISTORY));
    assert_eq!(other.header("access-control-allow-credentials"), None);
    let warning = "origin \"https://other.example\" may not use the login cookie";
    let log = wait_until("the warning", || Some(gateway.log()).filter(|log| log.contains(warning)));
    assert!(!log.contains(&token) && !log.contains("theme"), "{log}");
}

#[test]
fn explicit_credentials_win_and_a_bad_cookie_is_refused_with_its_reason() {
    let gateway = start_with_cookie();
    let expired = format!("login={}", jwt("ann", "read:topic:t", -3600.0));
    let expired = ("Cookie", expired.as_str());
    let valid = ("Cookie", "login=\"secret\"");
    let refused = gateway
        .http()
        .headers(&[APP, expired])
        .header("Content-Type", "text/plain")
        .send_bytes(HISTORY, body_of(HISTORY));
    assert_eq!((refused.status, &refused.json()["reason"]), (401, &json!("token_expired")));
    let error = first_reply(&gateway, "", &[APP, expired], json!({"op": "hello"}));
    assert_eq!(error["reason"], "token_expired", "{error}");

    assert_eq!(
        gateway
            .http()
            .headers(&[APP, valid])
            .header("Content-Type", "text/plain")
            .open_bytes(HISTORY, body_of(HISTORY))
            .status,
        200
    );
    assert_eq!(
        gateway
            .http()
            .headers(&[APP, expired, ADMIN])
            .header("Content-Type", "text/plain")
            .open_bytes(HISTORY, body_of(HISTORY))
            .status,
        200
    );
    assert_eq!(
        gateway
            .http()
            .headers(&[APP, expired])
            .header("Content-Type", "text/plain")
            .open_bytes(
                &format!("{HISTORY}?access_token=secret"),
                body_of(&format!("{HISTORY}?access_token=secret"))
            )
            .status,
        200
    );
    assert_eq!(
        gateway
            .http()
            .headers(&[APP, valid])
            .header("Content-Type", "text/plain")
            .open_bytes(
                &format!("{HISTORY}?access_token=wrong"),
                body_of(&format!("{HISTORY}?access_token=wrong"))
            )
            .status,
        401
    );
    for wrong in ["Bearer wrong", "malformed"] {
        assert_eq!(
            gateway
                .http()
                .headers(&[APP, valid, ("Authorization", wrong)])
                .header("Content-Type", "text/plain")
                .open_bytes(HISTORY, body_of(HISTORY))
                .status,
            401,
            "{wrong}"
        );
    }
    for (cookie, query, hello, expected) in [
        (expired, "", json!({"op": "hello", "token": "secret"}), "welcome"),
        (expired, "access_token=secret", json!({"op": "hello"}), "welcome"),
        (valid, "", json!({"op": "hello", "token": "wrong"}), "error"),
    ] {
        let reply = first_reply(&gateway, query, &[APP, cookie], hello);
        assert_eq!(reply["op"], expected, "{reply}");
    }
    // Another subdomain can plant a second cookie of the same name.
    let planted = format!("login=secret; login={}", jwt("eve", "read:topic:t", 3600.0));
    assert_eq!(
        gateway
            .http()
            .headers(&[APP, ("Cookie", &planted)])
            .header("Content-Type", "text/plain")
            .open_bytes(HISTORY, body_of(HISTORY))
            .status,
        401
    );
    assert_eq!(
        gateway
            .http()
            .headers(&[APP, ("Cookie", "login=")])
            .header("Content-Type", "text/plain")
            .send_bytes(HISTORY, body_of(HISTORY))
            .json()["reason"],
        "missing"
    );
}

#[test]
fn a_new_cookie_renews_a_stream() {
    let gateway = start_with_cookie();
    let [first, second] =
        [3600.0, 7200.0].map(|life_s| format!("login={}", jwt("ann", "read:topic:t", life_s)));
    let mut stream = Sse::open(&gateway.address("http"), "topic=t", &[APP, ("Cookie", &first)]);
    let refresh =
        format!("POST /v1/sse/refresh?stream={}", stream.header("framegate-stream").expect("an id"));
    assert_eq!(
        gateway
            .http()
            .header("Origin", "https://other.example")
            .header("Cookie", &second)
            .header("Content-Type", "text/plain")
            .open_bytes(&refresh, b"")
            .status,
        401
    );
    assert_eq!(
        gateway
            .http()
            .headers(&[APP, ("Cookie", &second)])
            .header("Content-Type", "text/plain")
            .open_bytes(&refresh, b"")
            .status,
        204
    );
    assert_eq!(
        gateway
            .http()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .open_bytes("POST /v1/topics/t/events", b"t")
            .status,
        202
    );
    assert_eq!(stream.next_event().json()["data"], "t");
}

#[test]
fn cookies_are_off_by_default_and_need_a_valid_name() {
    let gateway = start(&format!("[http]\nallowed_origins = ['https://app.example.org']\n{LOGINS}"));
    assert_eq!(
        gateway
            .http()
            .headers(&[APP, ("Cookie", "login=secret; =secret")])
            .header("Content-Type", "text/plain")
            .open_bytes(HISTORY, body_of(HISTORY))
            .status,
        401
    );
    let error = refusal("[http]\nlogin_cookie = 'a=b'");
    assert!(error.contains("http.login_cookie = \"a=b\": expected"), "{error}");
}
