//! What a client and the log learn about a refused token, and about a key set that is empty or unavailable.

use std::time::Instant;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use harness::amqp_spec::{CONNECTION_START, CONNECTION_START_OK};
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::wait_until;
use harness::websocket::Ws;

use super::*;
use crate::access::clients::Client;
use crate::access::fixture::Fixture;

/// A route of each HTTP API that needs a login.
const ROUTES: [(&str, &str); 10] = [
    ("http", "POST /v1/topics/t/events"),
    ("http", "GET /v1/sse?topic=t"),
    ("http", "GET /admin/v1/whoami"),
    ("http", "POST /admin/v1/shards/0/handover?node=n"),
    ("http", "GET /a2a/tasks"),
    ("amqp-http", "GET /api/whoami"),
    ("messagex-http", "GET /api/queues"),
    ("bunqueue-http", "GET /queues/summary"),
    ("eventmesh-http", "GET /events/poll?clientId=c"),
    ("eventmesh-admin", "GET /admin/subscriptions"),
];

fn all_listeners(config: &str) -> Fixture {
    let listeners = ["amqp-http", "messagex-http", "eventmesh-admin", "mqtt", "stomp"];
    let listeners = listeners.map(|name| format!("{name}.addr = '127.0.0.1:0'\n")).concat();
    Fixture::with(start(&format!(
        "{config}[listeners]\n{listeners}[protocols.amqp]\nlogin_refusal_delay_ms = 0\n"
    )))
}

/// Returns the error with which each protocol answers a login.
fn session_errors(fixture: &Fixture, token: &str) -> Vec<String> {
    let mut amqp = Amqp::raw(&fixture.gateway.address("amqp"));
    amqp.expect_method(CONNECTION_START);
    let properties =
        [("capabilities", Field::Table(vec![("authentication_failure_close", Field::Bool(true))]))];
    let response = format!("\0\0{token}");
    let start_ok = args().table(&properties).text("PLAIN").long_text(response.as_bytes()).text("en_US");
    amqp.send_method(0, CONNECTION_START_OK, start_ok);
    let logins = [
        ("messagex", "AUTH"),
        ("mqtt", "CONNECT"),
        ("stomp", "CONNECT"),
        ("bunqueue", "Ping"),
        ("eventmesh", "HELLO_REQUEST"),
        ("eventmesh-form", "104"),
    ];
    let client = Client::new(fixture, token);
    let others =
        logins.map(|(protocol, command)| client.send(protocol, command, json!({})).expect_err(protocol));
    [amqp.method().summary()].into_iter().chain(others).collect()
}

/// Returns the error that answers `hello`, and the close code.
fn websocket_error(gateway: &Gateway, token: &str) -> (Value, u16) {
    let mut socket = Ws::connect(&gateway.address("http"));
    let error = socket.call(json!({"op": "hello", "token": token}));
    (error, std::iter::repeat_with(|| socket.receive()).find_map(Result::err).expect("a close"))
}

#[test]
fn refusal_names_its_cause() {
    let gateway = start(&hmac_config(""));
    let now = now_ms() / 1000;
    let hs256 = json!({"alg": "HS256"});
    let forged = |changes: &Value| hmac_token(&hs256, changes, "another-secret-of-at-least-32-bytes");
    let with_header = |header: &Value| hmac_token(header, &json!({}), SECRET);
    let seconds = regex_lite::Regex::new(r"\d+ s\b").unwrap();
    let truncated = token(&json!({})).rsplit_once('.').unwrap().0.to_owned();
    for (token, reason, detail) in [
        (token(&json!({"exp": now - 1})), "token_expired", "the token has expired"),
        (token(&json!({"exp": -1})), "token_expired", "the token has expired"),
        (token(&json!({"nbf": now + 3000})), "token_not_yet_valid", "not valid yet"),
        (token(&json!({"nbf": "now"})), "token_malformed", "nbf is not a number"),
        (token(&json!({"iss": "test/"})), "wrong_issuer", "its issuer is not auth.jwt.issuer, but \"test/\""),
        (token(&json!({"aud": ["é\r\n"]})), "wrong_audience", "its audience is not auth.jwt.audience"),
        (
            token(&json!({"aud": null, "client_id": "framegate", "azp": "framegate"})),
            "missing_claim",
            "claim aud",
        ),
        (token(&json!({"exp": null})), "missing_claim", "claim exp"),
        (
            token(&json!({"sub": 7})),
            "missing_claim",
            "claim sub must be a string that is a valid user name, but is 7",
        ),
        (forged(&json!({})), "bad_signature", "signature is invalid"),
        (forged(&json!({"exp": now - 1, "aud": "other"})), "bad_signature", "signature is invalid"),
        (with_header(&json!({"alg": "RS256", "kid": "k"})), "unknown_key", "RS256 and the id \"k\""),
        (with_header(&json!({"alg": "none"})), "token_malformed", "\"none\" is not supported"),
        (with_header(&json!({"alg": "HS256", "crit": ["x"]})), "token_malformed", "critical"),
        (truncated, "token_malformed", "three parts"),
        ("a.b.c".to_owned(), "token_malformed", "its header"),
        ("wrong".to_owned(), "invalid", "login refused"),
    ] {
        for route in ["POST /v1/topics/t/events", "GET /admin/v1/whoami", "GET /a2a/tasks"] {
            let response = gateway.http().token(&token).send(route, &json!(1));
            assert_eq!(
                (response.status, &response.json()["reason"]),
                (401, &json!(reason)),
                "{route}: {detail}"
            );
        }
        let response = gateway.http().token(&token).send("POST /v1/topics/t/events", &json!(1));
        let problem = response.json();
        let challenge = response.header("www-authenticate").unwrap();
        assert!(
            problem["code"] == "unauthenticated" && problem["detail"].as_str().unwrap().contains(detail),
            "{problem}"
        );
        assert!(reason == "invalid" || challenge.contains(&detail.replace('"', "'")), "{challenge}");
        let (error, code) = websocket_error(&gateway, &token);
        // The seconds until `nbf` can change between the two requests.
        let timeless = |error: &Value| seconds.replace(error["detail"].as_str().unwrap(), "N s").into_owned();
        assert_eq!((&error["reason"], timeless(&error), code), (&json!(reason), timeless(&problem), 4401));
    }
    let anonymous = gateway.http().fetch("/v1/sse?topic=t");
    assert_eq!((anonymous.status, &anonymous.json()["reason"]), (401, &json!("missing")));
}

#[test]
fn every_protocol_reports_an_expired_token() {
    let fixture = all_listeners(&hmac_config(""));
    let expired = token(&json!({"exp": 1}));
    let challenge =
        r#"Bearer realm="framegate", error="invalid_token", error_description="the token has expired""#;
    for (listener, route) in ROUTES {
        let response = fixture.gateway.http_on(listener).token(&expired).send(route, &json!(1));
        assert_eq!((response.status, response.header("www-authenticate")), (401, Some(challenge)), "{route}");
        assert!(response.text().contains("the token has expired"), "{route}: {}", response.text());
    }
    let errors = session_errors(&fixture, &expired);
    assert!(errors.iter().all(|error| error.contains("the token has expired")), "{errors:#?}");
    assert!(errors[0].starts_with("connection 403") && errors[1].contains("AUTH_FAILED"), "{errors:#?}");
    let valid = token(&json!({"scope": "read:vhost:/"}));
    let renewal =
        Client::new(&fixture, &valid).send("amqp", "ConnectionUpdateSecret", json!({"secret": expired}));
    let error = renewal.expect_err("a refusal");
    assert!(error.contains("530 NOT_ALLOWED - New secret was refused: the token has expired"), "{error}");
}

#[test]
fn key_set_that_is_unavailable_gives_a_retryable_error_and_an_empty_one_withdraws_its_keys() {
    let pair = Ed25519KeyPair::generate().unwrap();
    let jwk =
        json!({"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": URL_SAFE_NO_PAD.encode(pair.public_key())});
    let key = EncodingKey::from_ed_der(pair.to_pkcs8v1().unwrap().as_ref());
    let issued = |id: &str| {
        sign(
            &json!({"alg": "EdDSA", "kid": id}),
            &claims(&json!({"scope": "read:vhost:/"})),
            &key,
            Algorithm::EdDSA,
        )
    };
    let valid = issued("k");
    let issuer = Receiver::with(|_| Reaction::status(503));
    let fixture =
        all_listeners(&hmac_config(&format!("jwks_url = '{}'\njwks_refresh_ms = 1000", issuer.url())));
    let gateway = &fixture.gateway;
    for (listener, route) in ROUTES {
        let response = gateway.http_on(listener).token(&valid).send(route, &json!(1));
        let headers = ["retry-after", "www-authenticate"].map(|name| response.header(name).is_some());
        assert_eq!((response.status, headers), (503, [true, false]), "{route}: {}", response.text());
    }
    let errors = session_errors(&fixture, &valid);
    assert!(errors.iter().all(|error| error.contains("try again later")), "{errors:#?}");
    assert!(errors[0].starts_with("connection 320") && errors[1].contains("INTERNAL_ERROR"), "{errors:#?}");
    let (error, code) = websocket_error(gateway, &valid);
    assert_eq!((&error["code"], &error["retryable"], code), (&json!("auth_unavailable"), &json!(true), 1013));
    // The key set has no say in tokens that a shared secret signs.
    assert_eq!(whoami(gateway, &token(&json!({}))).status, 200);
    assert_eq!(whoami(gateway, &hmac_token(&json!({"alg": "HS256"}), &json!({}), "other")).status, 401);

    let wait_for = |token: &str, status| {
        wait_until("the status", || (whoami(gateway, token).status == status).then_some(()));
    };
    publish_keys(&issuer, &[jwk]);
    wait_for(&valid, 200);
    // A key id that first appears between two fetches may be new, so only the next fetch makes its refusal final.
    wait_until("a retryable error", || {
        (whoami(gateway, &issued(&now_ms().to_string())).status == 503).then_some(())
    });
    wait_for(&issued("new"), 401);
    assert_eq!(whoami(gateway, &issued("new")).json()["reason"], "unknown_key");
    let mut session = fixture.messagex(&valid);

    // A document that is no key set is an outage, during which the issuer may have added a key.
    issuer.react(|_| Reaction::Respond(200, String::new(), b"{}".to_vec()));
    wait_for(&issued("new"), 503);
    assert_eq!(whoami(gateway, &valid).status, 200);

    publish_keys(&issuer, &[]);
    let farewell = session.read_message().expect("a reason").to_string();
    assert!(farewell.contains("the credentials were changed"), "{farewell}");
    let response = whoami(gateway, &valid);
    assert_eq!((response.status, &response.json()["reason"]), (401, &json!("unknown_key")));
}

#[test]
fn failed_logins_of_all_listeners_share_one_log_limit() {
    let gateway = start(&hmac_config(""));
    let expired = token(&json!({"exp": 1}));
    let started = Instant::now();
    for _ in 0..100 {
        assert_eq!(whoami(&gateway, &expired).status, 401);
        assert_eq!(gateway.http_on("bunqueue-http").token("wrong").fetch("/queues/summary").status, 401);
        MessageX::connect(&gateway.address("messagex")).fails("AUTH", json!({"token": expired}));
    }
    let log = wait_until("a count of the omitted lines", || {
        whoami(&gateway, &expired);
        Some(gateway.log()).filter(|log| log.contains("suppressed="))
    });
    let lines = log.lines().filter(|line| line.contains("refused")).count() as u64;
    let allowed = 100 + 5 * (started.elapsed().as_secs() + 1);
    assert!((100..=allowed).contains(&lines), "{lines} lines, of {allowed}");
    assert!(log.contains("JWT refused: the token has expired"), "{log}");
}
