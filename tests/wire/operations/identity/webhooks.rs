//! Webhooks follow the access of their owner.

use framegate_broker::{Broker, Name, Principal};
use harness::receiver::{Reaction, Receiver};

use super::reused_names::{read, with_broker};
use super::*;

pub(super) const LOOPBACK_RECEIVERS: &str = "[protocols.bunqueue]\nwebhooks.allow_addresses = ['127.0.0.0/8']\n\
    [protocols.cloudevents.webhooks]\nplain_http = true\nallow_addresses = ['127.0.0.0/8']\n\
    [protocols.eventmesh]\nhook_addresses = ['127.0.0.0/8']\n\
    [protocols.a2a]\nplain_http = true\nallow_addresses = ['127.0.0.0/8']\n";

fn wait_for_log(gateway: &Gateway, text: &str) {
    wait_until(text, || gateway.log().contains(text).then_some(()));
}

/// Registers a webhook, an EventMesh webhook, an agent and a job webhook, and returns their receivers.
fn register_receivers(gateway: &Gateway, login: &str) -> [Receiver; 4] {
    let accept = |_: &_| Reaction::Respond(200, String::new(), br#"{"retCode":0}"#.to_vec());
    let [cloudevents, eventmesh, agent, jobs] = [(); 4].map(|()| Receiver::with(accept));
    let http = |listener| gateway.http_on(listener).authorization(login);
    http("http").post("/v1/subscriptions", json!({"config": {"topic": "t"}, "sink": cloudevents.url()}));
    http("bunqueue-http").post("/webhooks", json!({"url": jobs.url(), "events": ["job.pushed"]}));
    register_repeatable(gateway, login, &eventmesh, &agent);
    [cloudevents, eventmesh, agent, jobs]
}

/// Registers the receivers that their owner enables by registering them again.
fn register_repeatable(gateway: &Gateway, login: &str, eventmesh: &Receiver, agent: &Receiver) {
    let subscription = json!({"url": eventmesh.url(), "consumerGroup": "g", "topics": ["t"]});
    gateway.http_on("eventmesh-http").authorization(login).post("/eventmesh/subscribe", subscription);
    gateway.http().authorization(login).put("/a2a/agents/bot/card", json!({"url": agent.url()}));
}

/// Causes a request to each of [`register_receivers`], and waits for it.
fn assert_delivered(gateway: &Gateway, receivers: &[Receiver; 4], text: &str) {
    // Once the webhook service answers, it is watching jobs.
    gateway.http_on("bunqueue-http").authorization(ROOT).get("/webhooks");
    gateway
        .http_on("bunqueue-http")
        .authorization(ROOT)
        .post(&format!("/queues/{text}/jobs"), json!({"data": 1}));
    gateway.http().authorization(ROOT).post("/v1/topics/t/events", json!(text));
    gateway.http().authorization(ROOT).post("/a2a/tasks", json!({"targetAgent": "bot", "message": text}));
    for receiver in receivers {
        while !String::from_utf8_lossy(&receiver.post().body).contains(text) {}
    }
}

const ALL_SCOPES: &str = "read:vhost:/ write:vhost:/ configure:vhost:/";

fn bearer(scope: &str, lifetime_s: u64) -> String {
    let expiry = jsonwebtoken::get_current_timestamp() + lifetime_s;
    format!("Bearer {}", jwt::token(json!({"scope": scope, "exp": expiry})))
}

#[test]
fn grant_of_a_jwt_survives_narrower_tokens_and_a_restart() {
    let gateway = start(&(LOOPBACK_RECEIVERS.to_owned() + &jwt::hmac_config()));
    let login = bearer(ALL_SCOPES, 3600);
    let notified = Receiver::start();
    let receivers = register_receivers(&gateway, &login);
    gateway.http().authorization(&login).put("/a2a/agents/idle/card?via=queue", json!({"name": "idle"}));
    let message = json!({"kind": "message", "messageId": "m", "role": "user", "parts": [{"kind": "text", "text": "a"}]});
    let configuration = json!({"blocking": false, "pushNotificationConfig": {"url": notified.url()}});
    let params = json!({"message": message, "configuration": configuration});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "message/send", "params": params});
    let task = gateway.http().authorization(&login).send("POST /a2a/agents/idle", &call);
    assert!(task.json()["result"].is_object(), "{}", task.text());

    for lifetime_s in [4000, 5000, 6000, 7000] {
        assert!(is_accepted(&gateway, &bearer("read:topic:other", lifetime_s)));
    }
    // A change of users makes the server check all owners at once.
    gateway.admin().authorization(ROOT).put("/users/bob", json!({"password": "secret"}));
    assert_delivered(&gateway, &receivers, "narrowed");
    let gateway = gateway.kill_and_restart();
    assert_delivered(&gateway, &receivers, "restarted");
    assert!(!gateway.log().contains("suspending"), "{}", gateway.log());
}

#[test]
fn grants_of_a_revoked_user_end_until_a_later_token_logs_in() {
    let gateway = start(&(LOOPBACK_RECEIVERS.to_owned() + &jwt::hmac_config()));
    let receivers = register_receivers(&gateway, &bearer(ALL_SCOPES, 3600));
    gateway.http().authorization(ROOT).post("/v1/users/jwt:ann/revoke", Value::Null);
    for kind in ["webhook", "EventMesh webhook", "A2A delivery", "job webhook"] {
        wait_for_log(&gateway, &format!("suspending {kind}"));
    }
    let later = jwt::token(json!({"scope": ALL_SCOPES, "iat": jsonwebtoken::get_current_timestamp()}));
    assert!(is_accepted(&gateway, &format!("Bearer {later}")));
    // A change of users makes the server check all owners at once.
    gateway.admin().authorization(ROOT).put("/users/bob", json!({"password": "secret"}));
    assert_delivered(&gateway, &receivers, "resumed");
}

#[test]
fn grant_ends_with_its_token_and_only_its_owner_renews_it() {
    let gateway = start(&(LOOPBACK_RECEIVERS.to_owned() + &jwt::hmac_config()));
    let receiver = Receiver::start();
    let subscription = json!({"config": {"topic": "t"}, "sink": receiver.url()});
    let created = gateway
        .http()
        .authorization(&bearer(ALL_SCOPES, 4))
        .send("POST /v1/subscriptions", &subscription)
        .json();
    let path = format!("/v1/subscriptions/{}", created["id"].as_str().expect("an id"));
    assert!(created["warnings"].to_string().contains("JWT expires at"), "{created}");
    let is_active =
        |gateway: &Gateway| gateway.http().authorization(ROOT).fetch(&path).json()["status"] == "active";
    gateway.http().authorization(ROOT).ok(&format!("PATCH {path}"), &json!({}));
    wait_until("the expiry", || (!is_active(&gateway)).then_some(()));

    let login = bearer(ALL_SCOPES, 3600);
    assert!(is_accepted(&gateway, &login) && is_active(&gateway));
    assert!(
        gateway.http().authorization(&login).fetch("/v1/subscriptions").text().contains("JWT expired at")
    );
    gateway.http().authorization(&login).post(&format!("{path}/enable"), Value::Null);
    assert!(is_active(&gateway.restart()));
}

#[test]
fn webhooks_of_a_deleted_user_stay_disabled_until_the_new_owner_of_its_name_enables_them() {
    let gateway = start(LOOPBACK_RECEIVERS);
    let user = json!({"password": "secret", "permissions": full_access("/")});
    gateway.admin().authorization(ROOT).ok("PUT /users/ann", &user);
    let [cloudevents, eventmesh, agent, jobs] = register_receivers(&gateway, &basic("ann", "secret"));
    let push = |gateway: &Gateway, queue| {
        gateway
            .http_on("bunqueue-http")
            .authorization(ROOT)
            .post(&format!("/queues/{queue}/jobs"), json!({"data": 1}));
    };

    gateway.admin().authorization(ROOT).delete("/users/ann");
    for kind in ["webhook", "EventMesh webhook", "A2A delivery", "job webhook"] {
        wait_for_log(&gateway, &format!("suspending {kind}"));
    }
    gateway.http().authorization(ROOT).post("/v1/topics/t/events", json!("kept"));
    gateway.http().authorization(ROOT).post("/a2a/tasks", json!({"targetAgent": "bot", "message": "kept"}));
    // Once the webhook service answers, it has also stopped watching jobs.
    gateway.http_on("bunqueue-http").authorization(ROOT).get("/webhooks");
    push(&gateway, "missed");

    gateway.admin().authorization(ROOT).ok("PUT /users/ann", &user);
    let gateway = gateway.restart();
    wait_until("three suspensions", || {
        (gateway.log().matches("its owner was deleted").count() >= 3).then_some(())
    });
    let ann = basic("ann", "secret");
    let http = |listener| gateway.http_on(listener).authorization(&ann);
    let webhook = http("http").get("/v1/subscriptions")["subscriptions"][0].take();
    let path = format!("/v1/subscriptions/{}", webhook["id"].as_str().expect("an id"));
    let changed = http("http").ok(&format!("PATCH {path}"), &json!({}));
    assert_eq!([&changed["status"], &changed["reason"]], ["disabled", "inherited"]);
    gateway.http().authorization(ROOT).fails(
        &format!("POST {path}/enable"),
        Value::Null,
        403,
        "only the new owner",
    );
    let job_webhook = http("bunqueue-http").get("/webhooks")["data"]["webhooks"][0].take();
    assert_eq!(job_webhook["enabled"], false);
    push(&gateway, "missed");
    assert!([&cloudevents, &eventmesh, &agent, &jobs].iter().all(|receiver| receiver.try_post().is_none()));

    assert_eq!(http("http").post(&format!("{path}/enable"), Value::Null)["status"], "active");
    let id = job_webhook["id"].as_str().expect("an id");
    http("bunqueue-http").put(&format!("/webhooks/{id}/enabled"), json!({"enabled": true}));
    register_repeatable(&gateway, &ann, &eventmesh, &agent);
    for receiver in [cloudevents, eventmesh, agent] {
        assert!(String::from_utf8_lossy(&receiver.post().body).contains("kept"));
    }
    let first = wait_until("the job webhook to resume", || {
        push(&gateway, "later");
        jobs.try_post()
    });
    assert_eq!(first.json()["queue"], "later");
}

#[test]
fn owner_without_read_permission_gets_no_requests_but_can_delete_its_webhook() {
    let gateway = start(LOOPBACK_RECEIVERS);
    let receiver = Receiver::start();
    let ann = basic("ann", "secret");
    gateway
        .admin()
        .authorization(ROOT)
        .put("/users/ann", json!({"password": "secret", "permissions": full_access("/")}));
    gateway.http().authorization(&ann).put("/a2a/agents/bot/card", json!({"url": receiver.url()}));
    let subscription = json!({"config": {"topic": "t"}, "sink": receiver.url()});
    let id =
        gateway.http().authorization(&ann).send("POST /v1/subscriptions", &subscription).json()["id"].take();

    let permissions = json!([{"vhost": "/", "configure": ".*", "write": ".*", "read": ""}]);
    gateway
        .admin()
        .authorization(ROOT)
        .put("/users/ann", json!({"password": "secret", "permissions": permissions}));
    wait_for_log(&gateway, "suspending A2A delivery");
    gateway.http().authorization(ROOT).post("/a2a/tasks", json!({"targetAgent": "bot", "message": "kept"}));
    let request = gateway.http().authorization(ROOT).fetch("/v1/queues/a2a%2Fagents%2Fbot%2Frequests/events");
    assert!(request.text().contains("kept") && receiver.try_post().is_none(), "{}", request.text());
    let route = format!("DELETE /v1/subscriptions/{}", id.as_str().expect("an id"));
    gateway.http().authorization(&ann).ok(&route, &Value::Null);
}

#[test]
fn webhook_of_a_jwt_user_runs_until_the_key_is_withdrawn() {
    let gateway = start(&(LOOPBACK_RECEIVERS.to_owned() + &jwt::hmac_config()));
    let bearer = format!("Bearer {}", jwt::token(json!({"scope": "read:topic:t configure:topic:t"})));
    let receiver = Receiver::start();
    let subscription = json!({"config": {"topic": "t"}, "sink": receiver.url()});
    gateway.http().authorization(&bearer).ok("POST /v1/subscriptions", &subscription);
    gateway.http().authorization(ROOT).post("/v1/topics/t/events", json!("delivered"));
    assert!(String::from_utf8_lossy(&receiver.post().body).contains("delivered"));
    reload(&gateway, &with_root(LOOPBACK_RECEIVERS));
    wait_for_log(&gateway, "suspending webhook");
}

#[test]
fn token_is_another_owner_than_the_user_of_its_name_and_a_later_user_inherits_no_tasks() {
    let gateway = start(LOOPBACK_RECEIVERS);
    let receiver = Receiver::start();
    let user = json!({"password": "secret", "permissions": full_access("/")});
    gateway.admin().authorization(ROOT).ok("PUT /users/ann", &user);
    let ann = basic("ann", "secret");
    let url = receiver.url();
    for (listener, route, body) in [
        ("http", "POST /v1/subscriptions", json!({"config": {"topic": "private"}, "sink": url})),
        (
            "bunqueue-http",
            "POST /webhooks",
            json!({"url": url, "events": ["job.pushed"], "queue": "private"}),
        ),
        ("http", "PUT /a2a/agents/private/card?via=queue", json!({"name": "private"})),
        ("http", "POST /a2a/tasks", json!({"targetAgent": "private", "message": "text"})),
        (
            "eventmesh-http",
            "POST /eventmesh/subscribe",
            json!({"url": url, "consumerGroup": "g", "topics": ["t"]}),
        ),
        (
            "eventmesh-http",
            "POST /events/subscribe",
            json!({"clientId": "c", "topic": "t", "mode": "BROADCAST"}),
        ),
    ] {
        gateway.http_on(listener).authorization(&ann).ok(route, &body);
    }
    let gateway = gateway.restart();
    let sees = |login: &str| {
        [("http", "GET /v1/subscriptions"), ("bunqueue-http", "GET /webhooks"), ("http", "GET /a2a/tasks")]
            .map(|(listener, route)| {
                gateway
                    .http_on(listener)
                    .authorization(login)
                    .send(route, &Value::Null)
                    .text()
                    .contains("private")
            })
    };
    let delete_agent = |login: &str| {
        gateway.http().authorization(login).send("DELETE /a2a/agents/private/card", &Value::Null).status
    };
    let unsubscribe = |login: &str| {
        gateway
            .http_on("eventmesh-http")
            .authorization(login)
            .send("POST /events/unsubscribe", &json!({"clientId": "c"}))
    };
    assert_eq!(sees(&ann), [true; 3]);

    let token = json!({"name": "ann", "permissions": full_access("/")});
    let token = gateway.admin().authorization(ROOT).send("POST /tokens", &token).json();
    let token = format!("Bearer {}", token["token"].as_str().expect("a secret"));
    assert_eq!(sees(&token), [false; 3]);
    assert_eq!([delete_agent(&token), unsubscribe(&token).status], [403; 2]);

    // The token does not keep the deleted user's webhooks running.
    gateway.admin().authorization(ROOT).delete("/users/ann");
    for kind in ["webhook", "EventMesh webhook", "job webhook"] {
        wait_for_log(&gateway, &format!("suspending {kind}"));
    }
    gateway.admin().authorization(ROOT).ok("PUT /users/ann", &user);
    assert_eq!(sees(&ann), [true, true, false]);
    assert_eq!(unsubscribe(&ann).json()["removed"], true);
}

/// Creates the token `app`, and returns its credentials.
fn create_token(gateway: &Gateway) -> String {
    let token = json!({"name": "app", "permissions": full_access("/")});
    let token = gateway.admin().authorization(ROOT).post("/tokens", token);
    format!("Bearer {}", token["token"].as_str().expect("a secret"))
}

/// Creates the user `ann`, and returns its credentials.
fn create_user(gateway: &Gateway) -> String {
    let user = json!({"password": "secret", "permissions": full_access("/")});
    gateway.admin().authorization(ROOT).put("/users/ann", user);
    basic("ann", "secret")
}

fn webhook_status(gateway: &Gateway) -> Value {
    gateway.http().authorization(ROOT).get("/v1/subscriptions")["subscriptions"][0]["status"].take()
}

#[test]
fn new_secrets_keep_webhooks_running() {
    for (create, change, body) in [
        (create_token as fn(&Gateway) -> String, "POST /tokens/app/rotate", Value::Null),
        (create_user as fn(&Gateway) -> String, "PUT /users/ann", json!({"password": "new"})),
    ] {
        let gateway = start(LOOPBACK_RECEIVERS);
        let receivers = register_receivers(&gateway, &create(&gateway));
        gateway.admin().authorization(ROOT).ok(change, &body);
        assert_delivered(&gateway, &receivers, "changed");
    }
}

#[test]
fn token_that_reuses_a_name_runs_no_webhook_unless_it_did_so_before_the_upgrade() {
    let gateway = start(LOOPBACK_RECEIVERS);
    let receivers = register_receivers(&gateway, &create_token(&gateway));
    let delete = |gateway: &Gateway| gateway.admin().authorization(ROOT).delete("/tokens/app");
    delete(&gateway);
    create_token(&gateway);
    assert_eq!(webhook_status(&gateway), "disabled");

    // Leaves the settings as release 0.1.4 stored them.
    let gateway = with_broker(gateway, async |broker: &Broker| {
        let store = broker.kv_store(&Name::default(), "identity");
        let mut settings = read(&store).await.remove("settings").expect("the settings");
        settings.as_object_mut().expect("an object").remove("names_guarded_since_ms").expect("a time");
        settings["deleted_accounts"][0].as_object_mut().expect("a deletion").remove("frees_name");
        let mut batch = store.batch();
        batch.put("settings", settings.to_string().as_bytes());
        store.commit(&Principal::internal(Name::from_static("test")), batch).await.expect("a commit");
    });
    gateway.admin().authorization(ROOT).put("/users/bob", json!({"password": "secret"}));
    assert_delivered(&gateway, &receivers, "upgraded");

    delete(&gateway);
    let configured = format!("{LOOPBACK_RECEIVERS}[[auth.tokens]]\nname = 'app'\ntoken = 'other'\n{ALL}");
    reload(&gateway, &with_root(&configured));
    assert_eq!(webhook_status(&gateway), "disabled");
}

#[test]
fn user_who_moves_into_the_configuration_keeps_its_webhooks() {
    let gateway = start(LOOPBACK_RECEIVERS);
    let receivers = register_receivers(&gateway, &create_user(&gateway));
    let configured = format!("{LOOPBACK_RECEIVERS}[[auth.users]]\nname = 'ann'\npassword = 'secret'\n{ALL}");
    reload(&gateway, &with_root(&configured));
    gateway.admin().authorization(ROOT).delete("/users/ann");
    assert_delivered(&gateway, &receivers, "moved");
}

#[test]
fn deletion_warns_of_webhooks_and_agents_until_they_are_purged() {
    let mut gateway = start(LOOPBACK_RECEIVERS);
    let call = |gateway: &Gateway, route: &str, body: &Value| {
        gateway.http().authorization(ROOT).send(&route.replacen(' ', " /admin/v1", 1), body)
    };
    let length = |list: &Value| list.as_array().map_or(0, Vec::len);
    let counts = |gateway: &Gateway| {
        [("GET /webhooks", "webhooks"), ("GET /agents", "agents"), ("GET /agent-tasks", "tasks")]
            .map(|(route, list)| length(&call(gateway, route, &Value::Null).json()[list]))
    };
    let receiver = Receiver::start();
    let unrelated = json!({"config": {"topic": "t"}, "sink": receiver.url()});
    gateway.http().authorization(ROOT).ok("POST /v1/subscriptions", &unrelated);
    for (kind, other, create, mut account) in [
        ("users", "tokens", "PUT /users/ann", json!({"password": "secret"})),
        ("tokens", "users", "POST /tokens", json!({"name": "ann"})),
    ] {
        account["permissions"] = full_access("/");
        let created = call(&gateway, create, &account).json();
        assert_eq!(created["warnings"], Value::Null);
        let login =
            created["token"].as_str().map_or(basic("ann", "secret"), |token| format!("Bearer {token}"));
        let _receivers = register_receivers(&gateway, &login);
        gateway.http().authorization(&login).put("/a2a/agents/idle/card?via=queue", json!({"name": "idle"}));
        gateway
            .http()
            .authorization(&login)
            .post("/a2a/tasks", json!({"targetAgent": "idle", "message": "text"}));
        assert_eq!(call(&gateway, &format!("DELETE /{other}/ann?purge=true"), &Value::Null).status, 404);
        assert_eq!(counts(&gateway), [4, 2, 1]);

        let delete = format!("DELETE /{kind}/ann");
        assert_eq!(length(&call(&gateway, &delete, &Value::Null).json()["warnings"]), 5);
        assert_eq!(counts(&gateway), [4, 2, 0]);
        assert_eq!(length(&call(&gateway, create, &account).json()["warnings"]), 5);
        // A purge works both with the deletion and after it.
        if kind == "tokens" {
            gateway.admin().authorization(ROOT).ok(&delete, &Value::Null);
        }
        let url = format!("http://{}", gateway.address("http"));
        let args = [kind, "delete", "ann", "--purge", "--url", &url];
        let (code, _, error) =
            harness::gateway::run(&args, &[("FRAMEGATE_TOKEN", "root-secret")], gateway.home());
        assert_eq!((code, error.as_str()), (Some(0), ""));
        assert_eq!(counts(&gateway), [1, 0, 0]);
        gateway = gateway.restart();
        assert_eq!(call(&gateway, &format!("{delete}?purge=true"), &Value::Null).status, 404);
        assert_eq!(counts(&gateway), [1, 0, 0]);
    }
}
