//! What pages can do with a password that the browser remembers, and how programs are told from browsers.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::Gateway;
use harness::sse::Sse;
use harness::wait::WAIT_MAX;
use harness::websocket::Ws;
use serde_json::json;

use super::origins::{ADMIN, Headers, LOGINS, body_of, socket, start};

/// `ann:a`, who may not read the topic `private`.
const PASSWORD: (&str, &str) = ("Authorization", "Basic YW5uOmE=");
const GECKO: (&str, &str) = ("User-Agent", "Mozilla/5.0 (KHTML, like Gecko)");
const LANGUAGE: (&str, &str) = ("Accept-Language", "en");
const LISTED: (&str, &str) = ("Origin", "https://app.example");
const FOREIGN: (&str, &str) = ("Origin", "https://other.example");
const POLL: &str = "GET /v1/queues/q/events?ack=auto";

fn start_with_password() -> Gateway {
    start(&format!(
        "[listeners.amqp-http]\naddr = '127.0.0.1:0'\n[http]\nallowed_origins = ['https://app.example']\n{LOGINS}\
         [[auth.users]]\nname = 'ann'\npassword = 'a'\n\
         permissions = [{{ configure = '.*', write = '.*', read = '^[qt].*' }}]\n"
    ))
}

/// Creates the queue `q` with one message.
fn fill_queue(gateway: &Gateway, login: Headers<'_>) {
    let created = gateway.admin().headers(login).send_bytes("POST /queues", br#"{"name":"q"}"#);
    assert_eq!(created.status, 201, "{}", created.text());
    assert_eq!(
        gateway
            .http()
            .headers(login)
            .header("Content-Type", "text/plain")
            .open_bytes("POST /v1/queues/q/events", b"q")
            .status,
        202
    );
}

#[test]
fn a_program_with_the_user_agent_of_a_browser_may_poll() {
    let gateway = start_with_password();
    fill_queue(&gateway, &[ADMIN]);
    let node = [PASSWORD, GECKO, ("Accept-Language", "*"), ("Sec-Fetch-Mode", "cors")];
    for headers in [&[PASSWORD, GECKO][..], &node, &[PASSWORD, LANGUAGE]] {
        assert_eq!(
            gateway
                .http()
                .headers(headers)
                .header("Content-Type", "text/plain")
                .open_bytes(POLL, body_of(POLL))
                .status,
            200,
            "{headers:?}"
        );
    }
}

#[test]
fn an_image_takes_no_message_even_on_the_servers_own_page() {
    let gateway = start_with_password();
    fill_queue(&gateway, &[ADMIN]);
    let own = format!("http://{}/", gateway.address("http"));
    for page in [("Referer", "http://other.example/"), ("Referer", &own), ("Sec-Fetch-Site", "same-origin")] {
        assert_eq!(
            gateway
                .http()
                .headers(&[PASSWORD, ("Accept", "image/*"), page])
                .header("Content-Type", "text/plain")
                .open_bytes(POLL, body_of(POLL))
                .status,
            403,
            "{page:?}"
        );
    }
    assert_eq!(
        gateway
            .http()
            .headers(&[PASSWORD])
            .header("Content-Type", "text/plain")
            .send_bytes(POLL, body_of(POLL))
            .json()
            .as_array()
            .map(Vec::len),
        Some(1)
    );
}

#[test]
fn other_pages_cannot_embed_responses_of_the_admin_api() {
    let gateway = start_with_password();
    fill_queue(&gateway, &[ADMIN]);
    for (route, expected) in [("GET /admin/v1/queues/q", 200), ("GET /admin/v1/queues/missing", 404)] {
        let response = gateway
            .http()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .send_bytes(route, body_of(route));
        assert_eq!((response.status, response.header("x-frame-options")), (expected, Some("SAMEORIGIN")));
    }
}

#[test]
fn only_listed_pages_can_embed_a_response_to_a_remembered_password() {
    let gateway = start_with_password();
    let page = [PASSWORD, GECKO, LANGUAGE];
    let policy = Some("frame-ancestors 'self' https://app.example");
    for (listener, path, expected) in [
        ("http", "/v1/topics/t/history", policy),
        ("amqp-http", "/api/queues/%2F/missing", policy),
        ("http", "/v1/topics/t/history?access_token=secret", None),
    ] {
        let response = gateway.http_on(listener).headers(&page).fetch(path);
        assert_eq!(response.header("content-security-policy"), expected, "{path}");
    }
}

#[test]
fn other_pages_cannot_prefetch_a_response_to_a_remembered_password() {
    let gateway = start_with_password();
    let prefetch = [PASSWORD, GECKO, LANGUAGE];
    let script = [PASSWORD, GECKO, LISTED];
    for (listener, path, headers, expected) in [
        ("http", "/admin/v1/whoami", prefetch, Some("same-origin")),
        ("amqp-http", "/api/queues/%2F/missing", prefetch, Some("same-origin")),
        ("http", "/v1/topics/t/history", prefetch, Some("same-origin")),
        ("http", "/v1/topics/t/history", script, None),
        ("http", "/v1/client.js", prefetch, None),
    ] {
        let response = gateway.http_on(listener).headers(&headers).fetch(path);
        assert_eq!(response.header("cross-origin-resource-policy"), expected, "{path}");
    }
}

#[test]
fn the_stream_of_a_foreign_page_does_not_show_in_presence() {
    let gateway = start_with_password();
    assert_eq!(
        gateway
            .http()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .open_bytes("POST /v1/topics/t/events", b"t")
            .status,
        202
    );
    let open = |page| Sse::open(&gateway.address("http"), "topic=t", &[PASSWORD, page]);
    let users = || {
        gateway
            .http()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .fetch("/v1/topics/t/presence")
            .json()["users"]
            .take()
    };
    let foreign = open(FOREIGN);
    assert_eq!((foreign.status, users()), (200, json!([])));
    let _listed = open(LISTED);
    assert_eq!(users()[0]["connections"], 1);
}

#[test]
fn a_foreign_page_streams_a_topic_without_creating_it() {
    let gateway = start_with_password();
    let pages: [(Headers<'_>, u16); 5] = [
        (&[PASSWORD, FOREIGN], 404),
        (&[PASSWORD, ("Sec-Fetch-Site", "cross-site")], 404),
        (&[PASSWORD, GECKO, LANGUAGE], 404),
        (&[PASSWORD, LISTED], 200),
        (&[PASSWORD], 200),
    ];
    for (index, (headers, expected)) in pages.into_iter().enumerate() {
        let mut stream = Sse::open(&gateway.address("http"), &format!("topic=t{index}"), headers);
        let shown = gateway
            .admin()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .fetch(&format!("/topics/t{index}"))
            .status;
        assert_eq!(shown, expected, "{headers:?}");
        let id = gateway
            .http()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .send_bytes(
                &format!("POST /v1/topics/t{index}/events"),
                body_of(&format!("POST /v1/topics/t{index}/events")),
            )
            .json()["id"]
            .take();
        assert_eq!(stream.next_event().json()["id"], id, "{headers:?}");
    }
}

#[test]
fn the_token_of_a_page_takes_precedence_over_a_remembered_password() {
    let gateway = start_with_password();
    assert_eq!(
        gateway
            .http()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .open_bytes("POST /v1/topics/private/events", b"private")
            .status,
        202
    );
    let page = [PASSWORD, GECKO, LANGUAGE, LISTED];
    let history = |token: &str, headers: Headers<'_>| {
        gateway
            .http()
            .headers(headers)
            .header("Content-Type", "text/plain")
            .open_bytes(&format!("GET /v1/topics/private/history?access_token={token}"), b"")
            .status
    };
    assert_eq!(["secret", "wrong", ""].map(|token| history(token, &page)), [200, 401, 403]);
    assert_eq!(history("secret", &[PASSWORD, LISTED]), 403, "a program chooses its header itself");
    let foreign = [PASSWORD, GECKO, LANGUAGE, FOREIGN];
    assert_eq!(
        gateway
            .http()
            .headers(&foreign)
            .header("Content-Type", "text/plain")
            .open_bytes("POST /v1/topics/t/events?access_token=secret", b"t")
            .status,
        202
    );

    let offer = "framegate.v1.json, bearer.secret";
    let offered = Ws::try_open_with(&gateway.address("http"), "/v1/ws", offer, &page).expect("a socket");
    let open = |query| socket(&gateway, query, &page).expect("a socket");
    for (mut socket, hello, expected) in [
        (open(""), json!({"op": "hello"}), "error"),
        (open(""), json!({"op": "hello", "token": "secret"}), "ok"),
        (open("access_token=secret"), json!({"op": "hello"}), "ok"),
        (offered, json!({"op": "hello"}), "ok"),
    ] {
        assert_eq!(socket.call(hello)["op"], "welcome");
        let reply = socket.call(json!({"op": "subscribe", "sub": "s", "topic": "private"}));
        assert_eq!(reply["op"], expected, "{reply}");
    }
}

#[test]
fn a_page_that_hides_its_origin_takes_no_message_from_a_server_without_credentials() {
    let gateway = start("[http]\nallowed_hosts = ['broker.example']\n");
    fill_queue(&gateway, &[]);
    let host = ("Host", "broker.example");
    assert_eq!(
        gateway
            .http()
            .headers(&[host, GECKO, LANGUAGE])
            .header("Content-Type", "text/plain")
            .open_bytes(POLL, body_of(POLL))
            .status,
        403
    );
    assert_eq!(
        gateway
            .admin()
            .headers(&[host, GECKO, LANGUAGE])
            .header("Content-Type", "text/plain")
            .fetch("/queues")
            .status,
        200
    );
    let own = [host, GECKO, LANGUAGE, ("Referer", "http://broker.example/")];
    let script = [host, GECKO, LANGUAGE, ("X-Requested-With", "page")];
    for headers in [&own[..], &script, &[host, GECKO], &[GECKO, LANGUAGE]] {
        assert_eq!(
            gateway
                .http()
                .headers(headers)
                .header("Content-Type", "text/plain")
                .open_bytes(POLL, body_of(POLL))
                .status,
            200,
            "{headers:?}"
        );
    }
}

#[test]
fn the_basic_challenge_of_the_admin_api_also_has_its_own_header() {
    let gateway = start_with_password();
    let challenges = |header: &str| -> Vec<String> {
        let mut stream = TcpStream::connect(gateway.address("http")).expect("a connection");
        stream.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
        let request =
            format!("GET /admin/v1/queues HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{header}\r\n");
        stream.write_all(request.as_bytes()).expect("a request");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        response
            .lines()
            .filter_map(|line| line.strip_prefix("www-authenticate: "))
            .map(str::to_owned)
            .collect()
    };
    assert_eq!(challenges(""), ["Bearer, Basic realm=\"framegate\"", "Basic realm=\"framegate\""]);
    assert_eq!(challenges("X-Requested-With: page\r\n"), ["Bearer"]);
}
