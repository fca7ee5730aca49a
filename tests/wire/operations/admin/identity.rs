//! Users, tokens, vhosts and permissions, and the log of changes.

use harness::messagex::MessageX;
use harness::sharding::TWO_SHARDS;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use harness::client::column;

fn start() -> Gateway {
    Gateway::start_with(Options::default().config(TWO_SHARDS).config(
        "[[auth.tokens]]\nname = 'root'\ntoken = 'root-secret'\ntags = ['administrator']\n\
         permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]\n",
    ))
}

#[test]
fn user_is_created_granted_a_new_vhost_and_deleted() {
    let gateway = start();
    let admin = gateway.admin().token("root-secret");
    assert_eq!(admin.call("PUT /vhosts/shop", &json!({"description": "The shop"})).0, 201);
    // The request runs on shard 1, and shard 0 stores the user.
    let (status, user) = admin.call("PUT /users/ann?vhost=billing", &json!({"password": "ann-secret"}));
    assert_eq!((status, &user["source"], &user["has_password"]), (201, &json!("stored"), &json!(true)));
    let patterns = json!({"configure": "^ann.*", "write": ".*", "read": "^ann.*"});
    admin.put("/users/ann/permissions?vhost=shop", patterns);
    admin.put("/users/ann/topic-permissions/amq.topic?vhost=shop", json!({"write": "^eu.*", "read": ""}));
    let updated = admin.put("/users/ann", json!({"tags": ["monitoring"], "connections_max": 3}));
    assert_eq!([&updated["tags"], &updated["connections_max"]], [&json!(["monitoring"]), &json!(3)]);

    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("AUTH", json!({"username": "ann", "password": "ann-secret", "vhost": "shop"}));
    client.declare("ann.q");
    client.fails("QUEUE_DECLARE", json!({"name": "bob.q"}));
    assert_eq!(column(&admin.get("/queues?all_vhosts=true")["queues"], "vhost"), json!(["shop"]));
    assert_eq!(column(&admin.get("/permissions?user=ann")["permissions"], "vhost"), json!(["shop"]));
    assert_eq!(admin.get("/topic-permissions?vhost=shop")["total"], 1);
    assert_eq!(admin.get("/vhosts/shop")["description"], "The shop");

    admin.fails("PUT /users/ann", json!({"password": 123_456}), 400, "invalid password: expected a string");
    admin.fails(
        "PUT /users/ann/permissions",
        json!({"configure": "(", "write": "", "read": ""}),
        400,
        "\"(\"",
    );
    for path in [
        "/users/ann/topic-permissions/amq.topic?vhost=shop",
        "/users/ann/permissions?vhost=shop",
        "/users/ann",
    ] {
        admin.delete(path);
    }
    admin.fails("GET /users/ann", Value::Null, 404, "user \"ann\" does not exist");
    admin.delete("/vhosts/shop");
    assert_eq!(column(&admin.get("/vhosts")["vhosts"], "name"), json!(["/", "billing"]));
    assert!(!gateway.log().contains("ann-secret"));
}

#[test]
fn token_sees_only_its_vhosts_until_it_is_deleted() {
    let gateway = start();
    let admin = gateway.admin().token("root-secret");
    admin.post("/queues", json!({"name": "hidden"}));
    admin.post("/queues?vhost=billing", json!({"name": "visible"}));
    let permission = json!({"vhost": "billing", "configure": "", "write": "", "read": ""});
    let created =
        admin.post("/tokens", json!({"name": "watch", "tags": ["monitoring"], "permissions": [permission]}));
    let secret = created["token"].as_str().expect("a secret");
    assert!(!admin.get("/tokens").to_string().contains(secret));

    let watcher = gateway.admin().token(secret);
    let identity = json!({
        "name": "watch", "tags": ["monitoring"], "may_monitor": true, "may_administer": false,
        "anonymous": false, "default_vhost": "/", "vhosts": ["billing"],
    });
    assert_eq!(watcher.get("/whoami"), identity);
    assert_eq!(column(&watcher.get("/queues?all_vhosts=true")["queues"], "name"), json!(["visible"]));
    assert_eq!(column(&watcher.get("/vhosts")["vhosts"], "name"), json!(["billing"]));
    watcher.fails("GET /queues", Value::Null, 403, "refused for user 'watch'");
    watcher.fails("GET /queues/visible/messages?vhost=billing", Value::Null, 403, "no read permission");
    for path in ["/users", "/users/ann", "/tokens", "/permissions", "/topic-permissions"] {
        watcher.fails(&format!("GET {path}"), Value::Null, 403, "needs the tag administrator");
    }
    admin.delete("/tokens/watch");
    watcher.fails("GET /whoami", Value::Null, 401, "");
    assert!(!gateway.log().contains(secret));
}

#[test]
fn each_change_is_logged_on_one_line_with_its_user() {
    let gateway = start();
    let admin = gateway.admin().token("root-secret");
    admin.post("/queues?vhost=billing", json!({"name": "q"}));
    admin.fails("POST /queues?vhost=billing", json!({"name": "q", "durable": false}), 409, "durable");
    admin.post("/bindings?vhost=billing", json!({"exchange": "amq.topic", "queue": "q", "key": "a\nforged"}));
    admin.get("/queues?vhost=billing");
    admin.delete("/queues/q?vhost=billing");
    let log =
        wait_until("the last change", || Some(gateway.log()).filter(|log| log.contains("delete queue")));
    let changes: Vec<_> =
        log.lines().filter_map(|line| Some(line.split_once("administrative change ")?.1)).collect();
    assert_eq!(
        changes,
        [
            r#"user="root" action="declare queue" vhost="billing" object="q""#,
            r#"user="root" action="add binding" vhost="billing" object="amq.topic to q with key a\nforged""#,
            r#"user="root" action="delete queue" vhost="billing" object="q""#,
        ]
    );
}

#[test]
fn updating_a_user_keeps_the_permissions_of_omitted_vhosts() {
    let gateway = start();
    let admin = gateway.admin().token("root-secret");
    let grant =
        |vhost: &str| json!({"permissions": [{"vhost": vhost, "configure": "", "write": "", "read": ".*"}]});
    let vhosts =
        |user: &str| column(&admin.get(&format!("/permissions?user={user}"))["permissions"], "vhost");
    assert_eq!(admin.call("PUT /users/ann", &json!({"permissions": []})).0, 201);
    for body in [grant("/"), grant("billing"), json!({"tags": []}), json!({"permissions": []})] {
        admin.put("/users/ann", body);
    }
    assert_eq!(vhosts("ann"), json!(["/", "billing"]));
}
