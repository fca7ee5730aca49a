//! Users and vhosts that are created at run time.

use harness::amqp_spec::{CONNECTION_CLOSE, CONNECTION_OPEN_OK};
use harness::peers::amqp::Amqp;
use harness::sse::Sse;

use super::*;

#[test]
fn first_user_closes_anonymous_clients_and_locks_every_listener() {
    let mut gateway = Gateway::start();
    let mut session = MessageX::connect(&gateway.address("messagex"));
    session.declare("q");
    let mut stream = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let user = json!({"password": "secret", "permissions": full_access("/")});
    assert_eq!(gateway.admin().send("PUT /users/ann", &user).status, 409);
    gateway.admin().put("/users/ann", json!({"password": "secret", "tags": ["administrator"]}));
    assert_closed(session, "requires a login");
    while stream.try_next().expect("an orderly end").is_some() {}

    for _ in 0..2 {
        for (listener, route) in [
            ("http", "GET /admin/v1/queues"),
            ("http", "GET /v1/sse?topic=t"),
            ("http", "GET /a2a/agents"),
            ("bunqueue-http", "GET /queues"),
            ("eventmesh-http", "GET /events/poll?clientId=c"),
        ] {
            for authorization in ["", "Bearer unknown", &basic("guest", "guest")] {
                let status =
                    gateway.http_on(listener).authorization(authorization).send(route, &Value::Null).status;
                assert_eq!(status, 401, "{route} with {authorization:?}");
            }
        }
        MessageX::connect(&gateway.address("messagex")).fails("QUEUE_DECLARE", json!({"name": "q"}));
        harness::bunqueue::Bunqueue::connect(&gateway.address("bunqueue")).fails("Stats", []);
        gateway.admin().authorization(&basic("ann", "secret")).ok("PUT /users/ann", &user);
        log_in(&gateway, "ann", "secret", "/").declare("q");
        gateway = gateway.kill_and_restart();
    }
}

#[test]
fn stored_guest_is_refused_beyond_loopback_and_to_foreign_pages() {
    let gateway = Gateway::start_with(Options::default().config("[http]\ntrusted_proxies = ['127.0.0.1']"));
    let guest = basic("guest", "guest");
    gateway.admin().authorization(&guest).put("/users/app", json!({"password": "secret"}));
    let publish = |header: (&str, &str)| {
        let headers = [("Authorization", guest.as_str()), header];
        gateway.http().headers(&headers).publish_bytes("t", b"x").status
    };
    assert_eq!(publish(("X-Forwarded-For", "127.0.0.2")), 202);
    for client in ["192.0.2.1", "unknown", "fe80::1%eth0", "unknown, 127.0.0.1"] {
        assert_eq!(publish(("X-Forwarded-For", client)), 401, "{client}");
    }
    assert_eq!(publish(("Origin", "https://other.example")), 403);

    // The same holds behind a proxy that the configuration does not name.
    let gateway = gateway.kill_and_restart_with(Options::default());
    for (client, status) in [("127.0.0.2", 202), ("192.0.2.1", 401)] {
        for header in ["X-Forwarded-For", "X-Real-IP"] {
            let headers = [("Authorization", guest.as_str()), (header, client)];
            assert_eq!(
                gateway.http().headers(&headers).publish_bytes("t", b"x").status,
                status,
                "{headers:?}"
            );
        }
    }

    // Configured credentials do not lift the guard, but it applies only where `guest` could log in.
    let config = with_root("[http]\ntrusted_proxies = ['127.0.0.1']");
    let gateway = gateway.kill_and_restart_with(Options::default().config(&config));
    let from_page = |client| {
        let headers =
            [("Authorization", ROOT), ("Origin", "https://other.example"), ("X-Forwarded-For", client)];
        gateway.http().headers(&headers).publish_bytes("t", b"x")
    };
    assert!(from_page("127.0.0.2").text().contains("delete the user guest"));
    assert_eq!(from_page("192.0.2.1").status, 202);
    gateway.admin().authorization(ROOT).delete("/users/guest");
    assert_eq!(from_page("127.0.0.2").status, 202);
}

#[test]
fn require_login_allows_listeners_beyond_loopback() {
    let exposed = "[listeners.http]\naddr = '0.0.0.0:8080'\n";
    let (passed, output) = check(exposed);
    assert!(!passed && output.contains("auth.require_login"), "{output}");
    assert!(check(&format!("{exposed}[auth]\nrequire_login = true")).0);
    assert!(check("[auth]\nrequire_login = true\nallow_anonymous = true").1.contains("contradicts"));

    let gateway = Gateway::start_with(Options::default().config("[auth]\nrequire_login = true"));
    assert!(!is_accepted(&gateway, "") && !is_accepted(&gateway, &basic("guest", "guest")));
    assert!(gateway.log().contains("there is no user or token"));
}

#[test]
fn placed_vhost_lives_on_its_shard_until_it_is_deleted() {
    let config = "shards = 2\n[placement]\nshop = 1\n";
    let mut gateway = start(config);
    assert!(gateway.log().contains("names a vhost that does not exist yet"));
    gateway.admin().authorization(ROOT).put("/vhosts/shop", json!({}));
    gateway
        .admin()
        .authorization(ROOT)
        .put("/users/ann", json!({"password": "secret", "permissions": full_access("*")}));
    let mut client = log_in(&gateway, "ann", "secret", "shop");
    client.declare("q");
    client.publish("q", &json!(1));
    client.publish("q", &json!(2));

    gateway.kill();
    std::fs::write(gateway.home().join("moved.toml"), "shards = 2\n").unwrap();
    let args = ["--config", "moved.toml", "--data-dir", "data"];
    let (code, _, error) = harness::gateway::run(&args, &[], gateway.home());
    assert!(code == Some(2) && error.contains("vhost \"shop\" has data in shard 1"), "{error}");

    let gateway = gateway.kill_and_restart();
    assert_eq!(log_in(&gateway, "ann", "secret", "shop").get("q").expect("a message")["body"], 1);
    let mut amqp = Amqp::login_as(&gateway.address("amqp"), "shop", b"\0ann\0secret");
    amqp.expect_method(CONNECTION_OPEN_OK);
    let mut elsewhere = log_in(&gateway, "ann", "secret", "/");
    gateway.admin().authorization(ROOT).delete("/vhosts/shop");
    assert!(amqp.expect_method(CONNECTION_CLOSE).text_at(2).contains("the vhost was deleted"));
    elsewhere.declare("unaffected");

    gateway.admin().authorization(ROOT).put("/vhosts/shop", json!({}));
    let mut client = log_in(&gateway, "ann", "secret", "shop");
    client.declare("q");
    assert_eq!(client.get("q"), None);
}

#[test]
fn changed_password_and_reduced_permission_close_connections() {
    let gateway = start("");
    gateway
        .admin()
        .authorization(ROOT)
        .put("/users/ann", json!({"password": "first", "permissions": full_access("/")}));
    let client = log_in(&gateway, "ann", "first", "/");
    gateway.admin().authorization(ROOT).put("/users/ann", json!({"password": "second"}));
    assert_closed(client, "the credentials were changed");
    assert!(!is_accepted(&gateway, &basic("ann", "first")));

    let client = log_in(&gateway, "ann", "second", "/");
    gateway
        .admin()
        .authorization(ROOT)
        .put("/users/ann/permissions", json!({"configure": "^ann.*", "write": ".*", "read": ".*"}));
    assert_closed(client, "the permissions were changed");
    log_in(&gateway, "ann", "second", "/").fails("QUEUE_DECLARE", json!({"name": "bob"}));
}

#[test]
fn user_without_tags_learns_its_own_vhosts() {
    let gateway = start("");
    gateway.admin().authorization(ROOT).put("/vhosts/shop", json!({}));
    gateway
        .admin()
        .authorization(ROOT)
        .put("/users/ann", json!({"password": "secret", "permissions": full_access("shop")}));
    let identity = gateway.admin().authorization(&basic("ann", "secret")).fetch("/whoami");
    assert_eq!(identity.json()["vhosts"], json!(["shop"]));
}

#[test]
fn vhost_is_not_created_apart_from_its_data() {
    let options = |config| Options::default().config(&with_root(config));
    let gateway = start("shards = 2\nvhosts = ['/', 'shop']\n[placement]\nshop = 1\n");
    gateway
        .admin()
        .authorization(ROOT)
        .put("/users/ann", json!({"password": "secret", "permissions": full_access("*")}));
    let mut client = log_in(&gateway, "ann", "secret", "shop");
    client.declare("q");
    client.publish("q", &json!(1));

    let gateway = gateway.kill_and_restart_with(options("shards = 2\n"));
    let refusal = gateway.admin().authorization(ROOT).send("PUT /vhosts/shop", &json!({}));
    assert!(refusal.status == 400 && refusal.text().contains("has data in shard 1"), "{}", refusal.text());
    let gateway = gateway.kill_and_restart_with(options("shards = 2\n[placement]\nshop = 1\n"));
    gateway.admin().authorization(ROOT).put("/vhosts/shop", json!({}));
    assert_eq!(log_in(&gateway, "ann", "secret", "shop").get("q").expect("a message")["body"], 1);
}
