//! A user, a token and the server's own login are different owners, even if they have one name.

use harness::receiver::Receiver;

use super::webhooks::LOOPBACK_RECEIVERS;
use super::*;

const RABBITMQ_API: &str = "[listeners.amqp-http]\naddr = '127.0.0.1:0'\n";

/// Creates a user and a token that are both named `ann`, and returns their `Authorization` headers.
fn create_user_and_token(gateway: &Gateway, tags: &[&str]) -> [String; 2] {
    gateway
        .admin()
        .authorization(ROOT)
        .put("/users/ann", json!({"password": "secret", "tags": tags, "permissions": full_access("/")}));
    let token = json!({"name": "ann", "tags": tags, "permissions": full_access("/")});
    let token = gateway.admin().authorization(ROOT).send("POST /tokens", &token).json();
    [basic("ann", "secret"), format!("Bearer {}", token["token"].as_str().expect("a secret"))]
}

/// Returns the length of a list of RabbitMQ's API.
fn count(gateway: &Gateway, login: &str, list: &str) -> usize {
    let rows = gateway.http_on("amqp-http").authorization(login).fetch(&format!("/api/{list}")).json();
    rows.as_array().unwrap_or_else(|| panic!("{rows}")).len()
}

#[test]
fn token_cannot_use_the_streaming_session_of_a_user() {
    let gateway = start("");
    let [user, token] = create_user_and_token(&gateway, &[]);
    let post = |login: &str, path: &str, body| {
        gateway.http_on("eventmesh-http").authorization(login).send(&format!("POST {path}"), &body)
    };
    for path in ["/agent/register", "/agent/ready"] {
        assert_eq!(post(ROOT, path, json!({"agentId": "a"})).status, 200);
    }
    let session = post(&user, "/session/open", json!({"clientId": "c"})).json();
    let id = session["sessionId"].as_str().expect("an id");
    let close = |login: &str| post(login, &format!("/session/close/{id}"), json!({})).status;
    assert_eq!(close(&token), 404);
    assert_eq!(post(&token, &format!("/session/stream/{id}"), json!({"prompt": "hi"})).status, 404);
    assert_eq!(close(&user), 200);
}

#[test]
fn token_sees_neither_the_consumers_nor_the_webhook_paths_of_a_user() {
    let gateway = start(RABBITMQ_API);
    let logins = create_user_and_token(&gateway, &["management"]);
    let mut client = log_in(&gateway, "ann", "secret", "/");
    client.declare("q");
    client.ok("CONSUME", json!({"queueName": "q"}));
    assert_eq!(logins.map(|login| count(&gateway, &login, "consumers")), [1, 0]);

    let gateway = start(LOOPBACK_RECEIVERS);
    let receiver = Receiver::start();
    let logins = create_user_and_token(&gateway, &["monitoring"]);
    let url = format!("http://{}/classified", receiver.address());
    for (listener, route, body) in [
        ("http", "POST /v1/subscriptions", json!({"config": {"topic": "t"}, "sink": url})),
        ("bunqueue-http", "POST /webhooks", json!({"url": url, "events": ["job.pushed"]})),
        (
            "eventmesh-http",
            "POST /eventmesh/subscribe",
            json!({"url": url, "consumerGroup": "g", "topics": ["t"]}),
        ),
    ] {
        gateway.http_on(listener).authorization(&logins[0]).ok(route, &body);
    }
    let lists = logins.map(|login| gateway.admin().authorization(&login).fetch("/webhooks").text());
    assert!(!lists[0].contains("account"), "{}", lists[0]);
    assert_eq!(lists.map(|list| list.matches("classified").count()), [3, 0]);
}

#[test]
fn vhost_that_a_token_creates_is_not_granted_to_a_user() {
    let gateway = start(RABBITMQ_API);
    let [user, token] = create_user_and_token(&gateway, &["administrator"]);
    for (login, name) in [(&user, "by-user"), (&token, "by-token")] {
        gateway.admin().authorization(login).put(&format!("/vhosts/{name}-1"), json!({}));
        gateway.http_on("amqp-http").authorization(login).put(&format!("/api/vhosts/{name}-2"), json!({}));
    }
    let granted = gateway.http_on("amqp-http").authorization(ROOT).fetch("/api/users/ann/permissions").text();
    assert_eq!(["by-user", "by-token"].map(|name| granted.matches(name).count()), [2, 0], "{granted}");
}

#[test]
fn narrower_token_cannot_delete_the_webhook_of_another_token_of_its_name() {
    let token = |secret, read| {
        format!(
            "[[auth.tokens]]\nname = 'app'\ntoken = '{secret}'\npermissions = [{{ vhost = '/', read = '{read}' }}]\n"
        )
    };
    let gateway = start(&[LOOPBACK_RECEIVERS, &token("wide", ".*"), &token("narrow", "other")].concat());
    let receiver = Receiver::start();
    let subscription = json!({"config": {"topic": "t"}, "sink": receiver.url()});
    let created = gateway.http().token("wide").send("POST /v1/subscriptions", &subscription).json();
    let route = format!("DELETE /v1/subscriptions/{}", created["id"].as_str().expect("an id"));
    let delete = |login| gateway.http().authorization(login).send(&route, &Value::Null).status;
    assert_eq!(["Bearer narrow", "Bearer wide"].map(delete), [403, 204]);
}

#[test]
fn user_named_routes_does_not_own_the_connections_of_routes() {
    let gateway = start(&format!("vhosts = ['/', 'other']\n{RABBITMQ_API}"));
    let user = json!({"password": "secret", "tags": ["management"], "connections_max": 1, "permissions": full_access("/")});
    gateway.admin().authorization(ROOT).ok("PUT /users/routes", &user);
    for queue in ["a", "b"] {
        gateway.admin().authorization(ROOT).post("/queues", json!({"name": queue}));
    }
    gateway
        .admin()
        .authorization(ROOT)
        .post("/routes", json!({"from": "queue:a", "to": "queue:c", "to_vhost": "other"}));
    gateway.admin().authorization(ROOT).post("/routes", json!({"from": "queue:b", "to": "queue:c"}));
    wait_until("the relay to consume", || (count(&gateway, ROOT, "consumers") > 0).then_some(()));
    let counts =
        || ["connections", "consumers"].map(|list| count(&gateway, &basic("routes", "secret"), list));
    assert_eq!(counts(), [0, 0]);
    // The relay does not use up the user's connection limit either.
    let _client = log_in(&gateway, "routes", "secret", "/");
    assert_eq!(counts(), [1, 0]);
}
