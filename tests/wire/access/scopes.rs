//! Scopes on users and tokens, and the meaning of `*` and of placeholders in every scope.

use harness::client::Client;
use harness::gateway::run;
use harness::peers::mqtt;
use harness::receiver::Receiver;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::fixture::{Fixture, JWT_SECRET, jwt};
use crate::operations::identity::reload;

const ROOT: &str = "[[auth.tokens]]\nname = 'root'\ntoken = 'root'\n\
    scopes = ['tag:administrator', 'configure:vhost:* write:vhost:* read:vhost:*']\n";

fn may_publish(client: &Client, topic: &str) -> bool {
    let (topic, vhost) = topic.split_once('@').unwrap_or((topic, "%2F"));
    let response = client
        .send(&format!("POST /v1/topics/{}/events?vhost={vhost}", topic.replace('/', "%2F")), &json!(1));
    assert!(matches!(response.status, 202 | 403), "{topic}: {}", response.text());
    response.status == 202
}

fn create_token(gateway: &Gateway, name: &str, scopes: &str) -> Client {
    let created = gateway.admin().token("root").post("/tokens", json!({"name": name, "scopes": [scopes]}));
    gateway.http().token(created["token"].as_str().expect("a secret"))
}

/// Runs a command as `root`, and returns its exit code and all that it printed.
fn command(gateway: &Gateway, line: &str) -> (Option<i32>, String) {
    let env = [("FRAMEGATE_URL", &*gateway.address("http")), ("FRAMEGATE_TOKEN", "root")];
    let (code, output, errors) = run(&Vec::from_iter(line.split(' ')), &env, gateway.home());
    (code, output + &errors)
}

#[test]
fn a_scope_means_the_same_for_a_token_and_for_a_jwt() {
    let gateway = &Fixture::empty().gateway;
    for (index, (name, allowed, refused)) in [
        ("rooms.*", "rooms.7", "rooms rooms.7.staff rooms.7@other"),
        ("rooms.*@other", "rooms.7@other", "rooms.7 rooms.7.staff@other"),
        ("rooms.#@*", "rooms rooms.7.staff rooms.7@other", "rooms7"),
        ("a.*.b", "a.x.b", "a.b a.x.y.b a.x.b.b"),
        ("*.eu", "orders.eu", "eu orders.secret.eu"),
        ("rooms.team-*", "rooms.team-7", "rooms.team-7.staff rooms.7"),
        ("tenant-*.public.#", "tenant-a.public tenant-a.public.x", "tenant-a.private.public"),
        ("#.*-eu", "a.b.paid-eu", "a.paid-eu.b"),
        // A name without a dot has no words.
        ("*", "a a.b.c", "a@other"),
        ("rooms*", "rooms rooms7 rooms.7.staff", "old-rooms"),
    ]
    .into_iter()
    .enumerate()
    {
        let scope = format!("write:topic:{name}");
        let token = create_token(gateway, &format!("token-{index}"), &scope);
        for client in [token, gateway.http().token(&jwt("ann", &scope, 3600.0))] {
            assert!(allowed.split(' ').all(|topic| may_publish(&client, topic)), "{scope} on {allowed}");
            assert!(!refused.split(' ').any(|topic| may_publish(&client, topic)), "{scope} on {refused}");
        }
    }
}

#[test]
fn a_wildcard_subscription_receives_only_the_words_that_its_scope_names() {
    let gateway =
        Gateway::start_with(Options::default().config("auth.anonymous_read = ['rooms.*']\n").config(ROOT));
    let readers = [create_token(&gateway, "page", "subscribe:topic:rooms.*"), gateway.http()];
    let mut streams = readers.each_ref().map(|reader| reader.subscribe("topic=rooms.%23"));
    for topic in ["rooms.7.staff", "rooms.7"] {
        assert!(may_publish(&gateway.http().token("root"), topic));
    }
    for (reader, stream) in readers.iter().zip(&mut streams) {
        assert_eq!(stream.next_event().json()["framegatetopic"], "rooms.7");
        assert!(matches!(reader.fetch("/v1/topics/rooms.7.staff/history").status, 401 | 403));
        assert!(matches!(reader.open("GET /v1/sse?topic=rooms.*.staff", &Value::Null).status, 401 | 403));
    }
}

#[test]
fn the_value_of_a_placeholder_is_one_word_that_no_other_user_has() {
    let scopes = "write:topic:users.{sub}.# write:topic:news@{sub}";
    let gateway = Gateway::start_with(
        Options::default().config("vhosts = ['/', 'bob.smith']\n").config(ROOT).config(&format!(
            "[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\ndefault_scopes = '{scopes}'\n\
             keys = [{{ algorithm = 'HS256', secret = '{JWT_SECRET}' }}]\n"
        )),
    );
    let topics = ["users.bob.inbox", "users.bob/smith.inbox", "users.bob.smith.inbox"];
    for (user, expected) in [
        ("bob", [true, false, true]),
        ("bob.smith", [false, true, false]),
        ("*", [false; 3]),
        ("bob/smith", [false; 3]),
    ] {
        let mut clients = vec![gateway.http().token(&jwt(user, "", 3600.0))];
        if !user.contains('/') {
            clients.push(create_token(&gateway, user, "write:topic:users.{sub}.#"));
        }
        for client in clients {
            assert_eq!(topics.map(|topic| may_publish(&client, topic)), expected, "{user}");
        }
    }
    assert!(may_publish(&gateway.http().token(&jwt("bob.smith", "", 3600.0)), "news@bob.smith"));
    wait_until("the reason", || gateway.log().contains("its placeholder has a slash").then_some(()));
    for (name, scope, reason) in [
        ("bob/smith", "read:topic:users.{sub}", "has a slash"),
        ("ann.lee", "read:queue:{sub}/*", "has a dot"),
    ] {
        gateway.admin().token("root").fails(
            "POST /tokens",
            json!({"name": name, "scopes": [scope]}),
            400,
            reason,
        );
    }
}

#[test]
fn scopes_that_would_do_nothing_are_refused_with_the_right_form() {
    let gateway = Gateway::start_with(Options::default().config(ROOT));
    let admin = gateway.admin().token("root");
    let form = "such as read:topic:orders.#";
    let many_vhosts: String = (0..100).map(|n| format!("read:vhost:v{n} ")).collect();
    let many_globs: String = (0..40).map(|n| format!("read:topic:{n}.#.a.#.b.#.c.#@* ")).collect();
    for (scope, reason) in [
        ("read:topics:a", r#"invalid scope "read:topics:a": expected ACCESS:KIND:NAME"#),
        ("", form),
        ("orders.#", form),
        ("subscribe:queue:a", form),
        ("read:%2F/orders", form),
        ("read:topic:a\u{1b}", form),
        ("read:topic:tele/+/state", "as in 'tele.*.state'"),
        ("read:topic:orders.>", "as in 'orders.#'"),
        ("read:topic:a,write:topic:b", "spaces, not commas"),
        (r"read:topic:emails\..*", "neither a regular expression nor a prefix"),
        ("read:queue:^emails$", "neither a regular expression nor a prefix"),
        ("read:topic:emails.", "neither a regular expression nor a prefix"),
        ("read:topic:users.${sub}", "neither a regular expression nor a prefix"),
        ("read:topic:$presence.rooms.*", "also allows the presence events"),
        ("tag:admin", r#"did you mean "administrator"?"#),
        ("read:topic:users.{username}", "the only placeholder is {sub}"),
        ("read:topic:#.a.#.b.#.c.#.d.#", "more than 4 # wildcards"),
        ("read:topic:a@shop", r#"vhost "shop" does not exist"#),
        (&"tag:a ".repeat(1025), "more than 1024 scopes"),
        (&format!("read:topic:{}", "a".repeat(16 * 1024)), "longer than 16384 bytes"),
        (&(many_vhosts + &many_globs), "bytes of memory"),
    ] {
        admin.fails("PUT /users/ann", json!({"scopes": [scope]}), 400, reason);
        admin.fails("POST /tokens", json!({"name": "ann", "scopes": [scope]}), 400, reason);
    }
    admin.fails("PUT /users/ann", json!({"tags": ["admin"]}), 400, "administrator");
    admin.fails("POST /tokens", json!({"name": "ann", "tags": ["monitorng"]}), 400, "monitoring");
    let scopes = ["read:topic:a"];
    admin.put("/vhosts/other", json!({}));
    admin.fails("PUT /users/ann?vhost=other", json!({"scopes": scopes}), 400, "append @other");
    admin.fails("POST /tokens?vhost=other", json!({"name": "ann", "scopes": scopes}), 400, "append @other");
    let env = [
        ("FRAMEGATE_URL", &*gateway.address("http")),
        ("FRAMEGATE_TOKEN", "root"),
        ("FRAMEGATE_VHOST", "other"),
    ];
    let (code, _, errors) = run(&["tokens", "create", "ann", "--scope", scopes[0]], &env, gateway.home());
    assert!(code == Some(2) && errors.contains("append @other"), "{errors}");
    let permissions = json!([{"configure": "", "write": "", "read": ".*"}]);
    for (route, body) in [
        ("POST /tokens", json!({"name": "ann", "scopes": scopes, "permissions": permissions})),
        ("PUT /users/ann", json!({"scopes": scopes, "permissions": permissions})),
        ("PUT /users/ann", json!({"scopes": scopes, "topic_rules": []})),
    ] {
        admin.fails(route, body, 409, "cannot be combined");
    }
    assert_eq!(admin.get("/users")["users"], json!([]));
    assert_eq!(admin.get("/tokens")["tokens"].as_array().unwrap().len(), 1);

    admin.put("/users/ann", json!({"topic_rules": ["read a"]}));
    admin.put("/users/ann", json!({"topic_rules": null, "scopes": scopes}));
    admin.fails("PUT /users/ann", json!({"topic_rules": []}), 409, "users set-scopes");
    admin.fails(
        "PUT /users/ann/topic-permissions/amq.topic",
        json!({"write": "", "read": ""}),
        409,
        "users set-scopes",
    );
    admin.put("/users/ann", json!({"scopes": [], "permissions": permissions}));
    admin.fails("PUT /users/ann", json!({"scopes": scopes}), 409, "permissions clear");

    for (lines, reason) in [
        ("scopes = ['read:topics:a']", r#"auth.users[0].scopes = [..]: invalid scope "read:topics:a""#),
        ("scopes = ['read:topic:a@shop']", "must be for @* or one of vhosts"),
        ("scopes = ['read:topic:a']\ntopic_rules = []", "cannot be combined"),
        ("scopes = ['read:topic:a']\npermissions = [{ read = '.*' }]", "cannot be combined"),
    ] {
        let refusal =
            reload(&gateway, &format!("{ROOT}[[auth.users]]\nname = 'bob'\npassword = 'bob'\n{lines}\n"));
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn added_scopes_reach_open_connections_and_removed_ones_close_them() {
    let config = |scopes: &str| {
        format!(
            "listeners.mqtt.addr = '127.0.0.1:0'\n{ROOT}[[auth.tokens]]\nname = 'file'\ntoken = 'file'\nscopes = ['{scopes}']\n"
        )
    };
    let gateway = Gateway::start_with(Options::default().config(&config("publish:topic:a")));
    let set_scopes = |scopes: &str| {
        gateway.admin().token("root").put("/users/plug", json!({"password": "plug", "scopes": [scopes]}));
        assert!(reload(&gateway, &config(scopes)).contains("reloaded"));
    };
    gateway
        .admin()
        .token("root")
        .put("/users/plug", json!({"password": "plug", "scopes": ["publish:topic:a"]}));
    let mut devices = [("plug", "plug"), ("", "file")]
        .map(|(user, secret)| mqtt::v5("").with_login(user, secret).open(&gateway));
    for device in &mut devices {
        assert!(device.try_publish(&mqtt::message("b", "1")).is_err());
    }
    set_scopes("publish:topic:a publish:topic:b");
    for device in &mut devices {
        wait_until("the added scope", || device.try_publish(&mqtt::message("b", "1")).ok());
        assert!(
            device.try_publish(&mqtt::message("b", "1").retained()).is_err(),
            "it is still a browser scope"
        );
    }
    set_scopes("publish:topic:a");
    for device in &mut devices {
        assert_eq!(device.closed().code, 0x87);
    }
}

#[test]
fn a_webhook_needs_a_read_scope_for_as_long_as_it_runs() {
    let gateway = &Fixture::empty().gateway;
    let receiver = Receiver::start();
    let root = gateway.http().token("root");
    let set_scopes = |scopes: &str| {
        gateway.admin().token("root").put("/users/ann", json!({"password": "ann", "scopes": [scopes]}));
    };
    let ann = gateway.http().password("ann", "ann");
    let webhook = json!({"config": {"topic": "rooms.*"}, "sink": receiver.url()});
    set_scopes("subscribe:topic:rooms.*");
    ann.expect(403, "POST /v1/subscriptions", &webhook);
    set_scopes("read:topic:rooms.* subscribe:topic:news");
    ann.post("/v1/subscriptions", webhook);
    root.publish_json("rooms.1", &json!("first")).expect_status(202);
    assert_eq!(receiver.post().json()["data"], "first");
    let is_suspended = || gateway.admin().token("root").get("/webhooks").to_string().contains("suspended");
    assert!(!is_suspended());

    set_scopes("subscribe:topic:rooms.*");
    wait_until("the suspension", || is_suspended().then_some(()));
}

#[test]
fn scopes_are_listed_exported_and_removed_with_their_vhost() {
    let gateway = Gateway::start_with(
        Options::default().config("listeners.amqp-http.addr = '127.0.0.1:0'\n").config(ROOT),
    );
    std::fs::write(gateway.home().join("password"), "secret").unwrap();
    let printed = |gateway: &Gateway, line: &str| {
        let (code, output) = command(gateway, line);
        assert_eq!(code, Some(0), "{line}: {output}");
        output
    };
    printed(&gateway, "vhosts add shop");
    let secret =
        printed(&gateway, "tokens create mailer --scope write:topic:emails.# --scope write:topic:a@shop");
    let added = printed(
        &gateway,
        "users add ann --new-password-file password --tag administrator --scope read:topic:a",
    );
    assert!(!added.contains("warning"), "{added}");
    printed(&gateway, "users set-scopes ann write:topic:users.{sub} write:vhost:shop");
    assert_eq!(command(&gateway, "tokens create both --scope read:topic:a --read a").0, Some(2));

    let gateway = gateway.kill_and_restart();
    for line in ["users", "users show ann", "permissions"] {
        assert!(printed(&gateway, line).contains("write:topic:users.{sub} write:vhost:shop"), "{line}");
    }
    assert!(!printed(&gateway, "permissions --vhost shop").contains("users.{sub}"));
    assert!(printed(&gateway, "tokens").contains("write:topic:emails.# write:topic:a@shop"));

    let rabbitmq = gateway.http_on("amqp-http").token("root");
    assert_eq!(rabbitmq.get("/api/users/without-permissions"), json!([]));
    rabbitmq.put("/api/users/ann", json!({"tags": "administrator"}));
    let everything = json!({"configure": ".*", "write": ".*", "read": ".*"});
    assert!(rabbitmq.send("PUT /api/permissions/%2F/ann", &everything).text().contains("has scopes"));
    let export = rabbitmq.get("/api/definitions");
    assert_eq!(export["permissions"], json!([]));
    rabbitmq.delete("/api/users/ann");
    rabbitmq.post("/api/definitions", export);

    let ann = gateway.http().password("ann", "secret");
    let mailer = gateway.http().token(secret.trim());
    assert!(may_publish(&ann, "users.ann") && may_publish(&ann, "a@shop") && may_publish(&mailer, "a@shop"));
    gateway.admin().token("root").delete("/vhosts/shop");
    gateway.admin().token("root").put("/vhosts/shop", json!({}));
    assert!(
        !may_publish(&ann, "a@shop") && !may_publish(&mailer, "a@shop") && may_publish(&mailer, "emails.eu")
    );
    gateway.admin().password("ann", "secret").put("/vhosts/own", json!({}));
    assert!(may_publish(&ann, "a@own"), "the creator of a vhost may use it");
}
