//! Logins with a cookie. `access/pages.rs` tries one on every route.

use harness::Gateway;
use harness::sse::Sse;
use harness::wait::wait_until;
use serde_json::{Value, json};

use super::origins::{ADMIN, Headers, LOGINS, refusal, send, socket, start, status};
use crate::access::fixture::jwt;

const APP: (&str, &str) = ("Origin", "https://app.example.org");
const HOST: (&str, &str) = ("Host", "push.example.org");
const HISTORY: &str = "GET /v1/topics/t/history";

fn start_with_cookie() -> Gateway {
    let config = "[http]\nlogin_cookie = 'login'\nallowed_origins = ['*', 'https://app.example.org']\n";
    let gateway = start(&format!("{config}{LOGINS}"));
    assert_eq!(status(&gateway, "POST /v1/topics/t/events", &[ADMIN]), 202);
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
    let (own_page, stream) = (("Referer", "http://push.example.org/page"), ("Accept", "text/event-stream"));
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
            let statuses = [HISTORY, "GET /v1/sse?topic=t", "POST /v1/topics/t/events"]
                .map(|route| status(&gateway, route, &headers));
            assert_eq!(statuses, if is_trusted { [200, 200, 202] } else { [401; 3] }, "{page:?}");
            let cookie = format!("login={token}");
            let headers = [&[HOST, ("Cookie", &cookie)], *page].concat();
            let reply = first_reply(&gateway, "", &headers, json!({"op": "hello"}));
            assert_eq!(reply["op"], if is_trusted { "welcome" } else { "error" }, "{page:?}: {reply}");
        }
    }

    let history = send(&gateway, HISTORY, &[APP, ("Cookie", &cookie)]);
    let names = ["access-control-allow-origin", "access-control-allow-credentials", "cache-control"];
    assert_eq!(names.map(|name| history.header(name)), [Some(APP.1), Some("true"), Some("no-store")]);
    let other = send(&gateway, HISTORY, &[foreign[0][0], ("Cookie", &cookie)]);
    assert_eq!(other.header("access-control-allow-credentials"), None);
    let warning = "origin \"https://other.example\" may not use the login cookie";
    let log = wait_until("the warning", || Some(gateway.log()).filter(|log| log.contains(warning)));
    assert!(!log.contains(&token) && !log.contains("theme"), "{log}");
}

#[test]
fn explicit_credentials_win_and_a_bad_cookie_is_refused_with_its_reason() {
    let gateway = start_with_cookie();
    let expired = format!("login={}", jwt("ann", "read:topic:t", -3600.0));
    let (expired, valid) = (("Cookie", expired.as_str()), ("Cookie", "login=\"secret\""));
    let refused = send(&gateway, HISTORY, &[APP, expired]);
    assert_eq!((refused.status, &refused.json()["reason"]), (401, &json!("token_expired")));
    let error = first_reply(&gateway, "", &[APP, expired], json!({"op": "hello"}));
    assert_eq!(error["reason"], "token_expired", "{error}");

    assert_eq!(status(&gateway, HISTORY, &[APP, valid]), 200);
    assert_eq!(status(&gateway, HISTORY, &[APP, expired, ADMIN]), 200);
    assert_eq!(status(&gateway, &format!("{HISTORY}?access_token=secret"), &[APP, expired]), 200);
    assert_eq!(status(&gateway, &format!("{HISTORY}?access_token=wrong"), &[APP, valid]), 401);
    for wrong in ["Bearer wrong", "malformed"] {
        assert_eq!(status(&gateway, HISTORY, &[APP, valid, ("Authorization", wrong)]), 401, "{wrong}");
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
    assert_eq!(status(&gateway, HISTORY, &[APP, ("Cookie", &planted)]), 401);
    assert_eq!(send(&gateway, HISTORY, &[APP, ("Cookie", "login=")]).json()["reason"], "missing");
}

#[test]
fn a_new_cookie_renews_a_stream() {
    let gateway = start_with_cookie();
    let [first, second] =
        [3600.0, 7200.0].map(|life_s| format!("login={}", jwt("ann", "read:topic:t", life_s)));
    let mut stream = Sse::open(&gateway.address("http"), "topic=t", &[APP, ("Cookie", &first)]);
    let refresh =
        format!("POST /v1/sse/refresh?stream={}", stream.header("framegate-stream").expect("an id"));
    assert_eq!(status(&gateway, &refresh, &[("Origin", "https://other.example"), ("Cookie", &second)]), 401);
    assert_eq!(status(&gateway, &refresh, &[APP, ("Cookie", &second)]), 204);
    assert_eq!(status(&gateway, "POST /v1/topics/t/events", &[ADMIN]), 202);
    assert_eq!(stream.next_event().json()["data"], "t");
}

#[test]
fn cookies_are_off_by_default_and_need_a_valid_name() {
    let gateway = start(&format!("[http]\nallowed_origins = ['https://app.example.org']\n{LOGINS}"));
    assert_eq!(status(&gateway, HISTORY, &[APP, ("Cookie", "login=secret; =secret")]), 401);
    let error = refusal("[http]\nlogin_cookie = 'a=b'");
    assert!(error.contains("http.login_cookie = \"a=b\": expected"), "{error}");
}
