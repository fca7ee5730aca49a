//! `[auth.http]`, as `docs/operations/login-service.md` describes it.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::thread;

use harness::amqp_spec::CONNECTION_OPEN_OK;
use harness::gateway::run;
use harness::login::Login;
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::Amqp;
use harness::peers::amqp::v1::Amqp10;
use harness::peers::mqtt::{self, v3, v5};
use harness::peers::stomp::Stomp;
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::operations::identity::reload;
use crate::tls::authority::Authority;

const LOCAL_LOGINS: &str = "
[[auth.tokens]]
name = 'root'
token = 'root'
tags = ['administrator']
permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]
[[auth.users]]
name = 'local'
password = 'local'
permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]
";
const SERVER_UNAVAILABLE: u8 = 0x88;
const BAD_CREDENTIALS: u8 = 0x86;

fn config(url: &str, settings: &str) -> String {
    format!(
        "{LOCAL_LOGINS}[auth.http]\nurl = '{url}'\ndefault_scopes = 'write:topic:devices.{{sub}}.#'\n{settings}\n"
    )
}

fn start(url: &str, settings: &str) -> Gateway {
    Gateway::start_with(with_optional_listeners(Options::default().config(&config(url, settings))))
}

fn body(text: impl Into<Vec<u8>>) -> Reaction {
    Reaction::Respond(200, String::new(), text.into())
}

fn claims(claims: &Value) -> Reaction {
    body(claims.to_string())
}

fn device(user: &str) -> mqtt::Connect {
    v5("plug").with_login(user, "hunter2")
}

fn outcomes(gateway: &Gateway, outcome: &str) -> f64 {
    let metrics = gateway.http().token("root").fetch("/metrics").text();
    let prefix = format!("framegate_login_service_requests_total{{outcome=\"{outcome}\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()).expect("the metric")
}

#[test]
fn a_user_name_with_a_dot_is_one_word_of_the_default_scopes() {
    let service = Receiver::with(|_| body(""));
    let gateway = start(&service.url(), "");
    for (user, expected) in
        [("bob", [true, false]), ("bob.smith", [false, true]), ("bob/smith", [false, false])]
    {
        let client = gateway.http().password(user, "hunter2");
        let topics = ["devices.bob.smith.state", "devices.bob%2Fsmith.state"];
        assert_eq!(
            topics.map(|topic| client.publish_json(topic, &json!(1)).status == 202),
            expected,
            "{user}"
        );
    }
}

#[test]
fn every_protocol_asks_once_about_an_unknown_login() {
    let service = Receiver::with(|_| {
        claims(&json!({"sub": 7, "scope": "configure:vhost:* write:vhost:* read:vhost:*"}))
    });
    let gateway = start(&service.url(), "token = 'ours'");
    let login = Login { gateway: &gateway, user: "ann" };
    let token =
        |protocol| json!({"protocol": protocol, "token": "ann", "vhost": "/", "address": "127.0.0.1"});
    let password = |protocol| json!({"protocol": protocol, "username": "ann", "password": "ann", "vhost": "/", "address": "127.0.0.1"});
    let mut with_id = password("mqtt");
    with_id["client_id"] = "a/b.c".into();
    let clients: [(&dyn Fn(), Value); 7] = [
        (&|| drop(login.amqp()), password("amqp")),
        (&|| drop(v3("a/b.c").with_login("ann", "ann").open(&gateway)), with_id),
        (&|| drop(login.stomp()), token("stomp")),
        (&|| drop(login.messagex()), token("messagex")),
        (&|| drop(login.bunqueue()), token("bunqueue")),
        (
            &|| drop(gateway.http().token("ann").publish_json("t", &json!(1)).expect_status(202)),
            token("cloudevents"),
        ),
        (&|| assert_eq!(gateway.admin().token("ann").get("/whoami")["name"], "jwt:7"), token("admin")),
    ];
    for (connect, question) in clients {
        connect();
        connect();
        let request = service.post();
        assert_eq!((request.json(), request.header("authorization")), (question, "Bearer ours"));
        assert!(service.try_post().is_none());
    }
    drop(login.eventmesh("pub"));
    assert_eq!(service.post().json()["protocol"], "eventmesh");

    // The server decides about its own logins.
    assert_eq!(v5("").with_login("local", "local").code(&gateway), 0);
    assert_eq!(v5("").with_login("local", "wrong").code(&gateway), BAD_CREDENTIALS);
    assert_eq!(gateway.http().publish_json("t", &json!(1)).status, 401);
    assert!(service.try_post().is_none());
}

#[test]
fn only_a_clear_answer_admits_or_refuses() {
    let service = Receiver::start();
    let gateway = start(&service.url(), "cache_ms = 0\ntimeout_ms = '1s'");
    let mut open = v5("").with_login("local", "local").open(&gateway);
    let unclear = [
        Reaction::status(404),
        Reaction::status(500),
        Reaction::with(307, "Location: /elsewhere"),
        body("hunter2"),
        body(r#"{"user":null}"#),
        body("[]"),
        body("[".repeat(50_000)),
        body(format!(r#"{{"sub":"ann","name":"{}"}}"#, "x".repeat(10 << 20))),
        claims(&json!({"sub": {"id": 1}})),
        claims(&json!({"sub": ""})),
        claims(&json!({"sub": "ann", "exp": "soon"})),
        Reaction::Raw(b"\0\xff garbage\r\n\r\n".to_vec()),
        Reaction::Endless(200),
        Reaction::Drip(b"HTTP/1.1 200 OK\r\nX: ".to_vec()),
        Reaction::Hang,
        Reaction::Close,
    ];
    let denials = [
        Reaction::status(401),
        Reaction::status(403),
        claims(&json!({"sub": "ann", "exp": 1})),
        body("deny"),
        body("deny the account is locked"),
        body("false"),
        claims(&json!({"result": "deny"})),
        claims(&json!({"sub": "ann", "result": "ignore"})),
        claims(&json!({"sub": "ann", "active": false})),
        claims(&json!({"sub": "ann", "is_active": 0})),
        claims(&json!({"sub": "ann", "Ok": false})),
        claims(&json!({"scope": "", "allow": "false"})),
        claims(&json!({"sub": "ann", "deny": true})),
        claims(&json!({"sub": "ann", "status": 403})),
        claims(&json!({"sub": "ann", "error": {"code": 101}})),
    ];
    let approvals = [
        Reaction::status(200),
        Reaction::status(204),
        body("{}\n"),
        claims(&json!({"sub": null, "scope": null, "exp": null, "iat": null, "name": null, "info": null})),
        claims(
            &json!({"sub": "ann", "active": true, "result": "allow", "status": 0, "error": "", "ok": null}),
        ),
    ];
    let counts = [unclear.len(), denials.len(), approvals.len()].map(|count| count as f64);
    let rows =
        unclear.map(|it| (it, SERVER_UNAVAILABLE)).into_iter().chain(denials.map(|it| (it, BAD_CREDENTIALS)));
    for (index, (reaction, code)) in rows.chain(approvals.map(|it| (it, 0))).enumerate() {
        service.react(move |_| reaction.clone());
        assert_eq!(device("plug7").code(&gateway), code, "row {index}");
        open.ping();
    }
    assert_eq!(["failed", "refused", "accepted"].map(|it| outcomes(&gateway, it)), counts);

    // An empty answer does not say whose token it was.
    service.react(|_| Reaction::status(204));
    let response = gateway.http().token("hunter2").publish_json("t", &json!(1));
    assert_eq!((response.status, response.header("retry-after").is_some()), (503, true));
    let log = gateway.log();
    assert!(
        log.contains("the login service has failed: it answered with status 404") && !log.contains("hunter2")
    );
}

#[test]
fn a_login_survives_a_connection_that_the_service_closes() {
    let mut reactions = [Reaction::status(200), Reaction::Close, Reaction::status(200)].into_iter();
    let service = Receiver::with(move |_| reactions.next().unwrap_or(Reaction::Reset));
    let gateway = start(&service.url(), "cache_ms = 0");
    assert_eq!([(); 3].map(|()| device("plug7").code(&gateway)), [0, 0, SERVER_UNAVAILABLE]);
    assert_eq!(service.requests().len(), 5, "a login has two attempts");
}

/// Logs in to a vhost, and returns whether the server admits the client.
type TryVhost<'a> = &'a dyn Fn(&str) -> bool;

/// Starts a server with the vhost `shop`, and a service that grants every vhost but accepts only logins to that one.
fn start_with_shop(settings: &str) -> (Gateway, Receiver) {
    let service = Receiver::with(|request| match request.json()["vhost"].as_str() {
        Some("shop") => claims(&json!({"sub": "ann", "scope": "tag:monitoring write:vhost:* read:vhost:*"})),
        _ => Reaction::status(401),
    });
    let config = format!(
        "vhosts = ['/', 'shop']\nprotocols.amqp.login_refusal_delay_ms = 0\nlisteners.amqp-http.addr = '127.0.0.1:0'\n{}",
        config(&service.url(), settings)
    );
    (Gateway::start_with(with_optional_listeners(Options::default().config(&config))), service)
}

#[test]
fn an_answer_applies_only_to_the_vhost_of_its_request() {
    let (gateway, service) = start_with_shop("");
    let gets = |listener: &str, path: String| {
        let status = gateway.http_on(listener).password("ann", "ann").fetch(&path).status;
        assert!([200, 401].contains(&status), "{path}: {status}");
        status == 200
    };
    let clients: [(&str, TryVhost<'_>); 7] = [
        ("amqp", &|vhost| {
            let reply = Amqp::login_as(&gateway.address("amqp"), vhost, b"\0ann\0ann").method();
            let is_open = reply.id == CONNECTION_OPEN_OK;
            assert!(
                is_open || reply.summary().starts_with("connection 403 ACCESS_REFUSED - Login was refused")
            );
            is_open
        }),
        ("mqtt", &|vhost| v5("plug").with_login(&format!("{vhost}:ann"), "ann").code(&gateway) == 0),
        ("stomp", &|vhost| {
            let mut client = Stomp::open(&gateway.address("stomp"));
            client.send("CONNECT", &[("accept-version", "1.2"), ("host", vhost), ("passcode", "ann")], b"");
            client.receive().command == "CONNECTED"
        }),
        ("messagex", &|vhost| {
            let mut client = MessageX::connect(&gateway.address("messagex"));
            client.call("AUTH", json!({"token": "ann", "vhost": vhost})).is_ok()
        }),
        ("cloudevents", &|vhost| {
            let route = format!("POST /v1/topics/t/events?vhost={vhost}");
            gateway.http().token("ann").send(&route, &json!(1)).status == 202
        }),
        ("bunqueue", &|vhost| gets("bunqueue-http", format!("/queues/q/counts?vhost={vhost}"))),
        ("admin", &|vhost| gets("http", format!("/admin/v1/queues?vhost={vhost}"))),
    ];
    for (protocol, is_admitted) in clients {
        assert_eq!(["shop", "/", "shop"].map(is_admitted), [true, false, true], "{protocol}");
        for vhost in ["shop", "/"] {
            let question = service.post().json();
            assert_eq!([&question["protocol"], &question["vhost"]], [protocol, vhost]);
        }
        assert!(service.try_post().is_none(), "{protocol}");
    }
    assert!(gets("amqp-http", "/api/exchanges/shop".to_owned()));
}

#[test]
fn a_renewal_asks_about_the_vhost_of_its_connection() {
    let (gateway, _service) = start_with_shop("");
    let address = gateway.address("http");
    let stream = Sse::open(&address, "topic=t&vhost=shop&access_token=first", &[]);
    let refresh =
        format!("POST /v1/sse/refresh?stream={}", stream.header("framegate-stream").expect("an id"));
    gateway.http().token("second").send(&refresh, &Value::Null).expect_status(204);

    let mut socket = Ws::try_connect(&address, "?vhost=shop&access_token=first", "framegate.v1.json")
        .expect("a WebSocket");
    socket.send(json!({"op": "refresh", "id": 1, "token": "third"}));
    let reply = std::iter::repeat_with(|| socket.message()).find(|message| message["id"] == 1);
    assert_eq!(reply.expect("a reply")["op"], "ok");
}

#[test]
fn an_amqp_login_asks_once_without_a_cache() {
    let (gateway, service) = start_with_shop("cache_ms = 0");
    Amqp10::login(&gateway, "ann", "vhost:shop").expect("accepted");
    assert_eq!(service.requests().len(), 1);
    Amqp::login_as(&gateway.address("amqp"), "shop", b"\0ann\0ann").expect_method(CONNECTION_OPEN_OK);
    assert_eq!(service.requests().len(), 2);
    assert!(Amqp10::login(&gateway, "ann", "vhost:/").is_err());
    assert_eq!(service.requests().len(), 3);
}

#[test]
fn an_amqp_refusal_does_not_reveal_which_users_are_the_servers_own() {
    let service = Receiver::with(|_| Reaction::status(401));
    let gateway = start(&service.url(), "");
    gateway.admin().token("root").put("/users/bob", json!({"password": "other"}));
    for user in ["bob", "unknown"] {
        let mut client = Amqp10::raw(&gateway.address("amqp"));
        client.authenticate(user).expect("not refused before the vhost");
        client.open("vhost:/").expect_err("refused");
    }
}

#[test]
fn an_amqp_user_who_is_deleted_after_sasl_cannot_open_a_vhost() {
    let service = Receiver::with(|_| Reaction::status(401));
    let gateway = Gateway::start_with(
        Options::default().config(&format!("vhosts = ['/', 'shop']\n{}", config(&service.url(), ""))),
    );
    let admin = gateway.admin().token("root");
    // Without access to the default vhost, a client has no connection that the deletion could close.
    admin.put("/users/bob", json!({"password": "bob", "scopes": ["read:vhost:shop"]}));
    let mut client = Amqp10::raw(&gateway.address("amqp"));
    client.authenticate("bob").expect("accepted");
    admin.delete("/users/bob");
    client.open("vhost:shop").expect_err("refused");
    assert_eq!(service.post().json()["username"], "bob", "the login was checked again");
}

#[test]
fn scopes_confine_a_login_and_a_revocation_closes_it() {
    let service = Receiver::with(|_| Reaction::status(204));
    let gateway = start(&service.url(), "");
    let mut plug = device("plug7").open(&gateway);
    let allowed = ["devices/plug7/state", "devices/plug8/state"]
        .map(|topic| plug.try_publish(&mqtt::message(topic, "1")).is_ok());
    assert_eq!(allowed, [true, false]);

    service.react(|_| Reaction::status(401));
    let revoke = || {
        gateway.http().token("root").send("POST /v1/users/jwt:plug7/revoke", &Value::Null).expect_status(204)
    };
    revoke();
    assert_eq!(plug.closed().code, 0x87);
    assert_eq!(device("plug7").code(&gateway), BAD_CREDENTIALS, "the cached acceptance is gone");

    service.react(|_| Reaction::status(200));
    let mut plug = wait_until("the cached refusal to end", || device("plug7").try_open(&gateway).ok());
    let reload_with = |settings| {
        let listeners = with_optional_listeners(Options::default().config(&config(&service.url(), settings)));
        assert!(reload(&gateway, &listeners.config).contains("reloaded"));
    };
    reload_with("timeout_ms = 4000");
    plug.ping();
    reload_with("allow_administrator = true");
    assert_eq!(plug.closed().code, 0x87);
}

#[test]
fn the_service_grants_the_tag_administrator_only_if_it_may() {
    let service =
        Receiver::with(|_| claims(&json!({"sub": "ann", "scope": ["tag:administrator", "tag:monitoring"]})));
    for (settings, tags) in
        [("", json!(["monitoring"])), ("allow_administrator = true", json!(["administrator", "monitoring"]))]
    {
        let gateway = start(&service.url(), settings);
        assert_eq!(gateway.admin().token("ann").get("/whoami")["tags"], tags);
        if settings.is_empty() {
            wait_until("the warning", || {
                gateway.log().contains("auth.http.allow_administrator").then_some(())
            });
        }
    }
}

#[test]
fn equal_logins_share_a_request_and_waiting_ones_leave_room_for_others() {
    const CLIENTS: usize = 300;
    let (release, released) = std::sync::mpsc::channel::<()>();
    let service = Receiver::with(move |_| {
        let _ = released.recv();
        claims(&json!({"sub": "ann"}))
    });
    let gateway = start(&service.url(), "timeout_ms = '20s'");
    let statuses = thread::scope(|scope| {
        let publish = || gateway.http().token("ann").publish_json("devices.ann", &json!(1)).status;
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(publish)).collect();
        wait_until("the surplus", || {
            (outcomes(&gateway, "overloaded") == (CLIENTS - 256) as f64).then_some(())
        });
        gateway.http().token("root").publish_json("t", &json!(1)).expect_status(202);
        drop(release);
        clients.into_iter().map(|client| client.join().expect("a status")).collect::<Vec<_>>()
    });
    assert_eq!(
        [202, 503].map(|wanted| statuses.iter().filter(|status| **status == wanted).count()),
        [256, 44]
    );
    assert_eq!(service.requests().len(), 1);
}

#[test]
fn credentials_leave_the_machine_only_over_verified_tls() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [ours, other] = ["ours", "other"].map(|name| Authority::new(dir.path(), name));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("https://{}/", listener.local_addr().expect("an address"));
    let certificate = ours.certify("server");
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let mut stream = certificate.accept(socket);
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
            let _ = stream.read(&mut [0; 4096]).and_then(|_| stream.write_all(answer));
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    for (authority, code) in [(&other, SERVER_UNAVAILABLE), (&ours, 0)] {
        let gateway = start(&url, &format!("authority_file = {:?}", authority.file));
        assert_eq!(device("plug7").code(&gateway), code);
    }

    for (url, settings, error) in [
        ("http://login.example.org/", "plain_http = true", ""),
        ("http://login.example.org/", "", "auth.http.plain_http"),
        ("https://ann:hunter2@login.example.org/", "", "without credentials"),
        ("", "", "auth.http.url"),
        ("https://login.example.org/", "requests_max = 0", "between 1 and 1024"),
        ("https://login.example.org/", "timeout_ms = '1m'", "between 1 and 20000"),
        ("https://login.example.org/", "token = 'hunter2'\ntoken_file = 'f'", "only one of"),
    ] {
        std::fs::write(dir.path().join("c.toml"), config(url, settings)).expect("a file");
        let (code, output, errors) = run(&["--config", "c.toml", "--check"], &[], dir.path());
        assert_eq!(code == Some(0), error.is_empty(), "{url} {settings}: {errors}");
        assert!(errors.contains(error) && !(output + &errors).contains("hunter2"), "{errors}");
    }
}
