//! `framegate import rabbitmq --from` while framegate is in use. A framegate serves RabbitMQ's management API.

use harness::gateway::run;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::{add, admin, connect, contents, fill, get, numbered, publish, url, wait_for, wait_for_error};

fn old_server() -> Gateway {
    Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"))
}

fn import(old: &Gateway, gateway: &Gateway, flags: &[&str]) -> (Option<i32>, String, String) {
    let (from, to) = (format!("http://guest:guest@{}", old.address("amqp-http")), gateway.address("http"));
    run(&[&["import", "rabbitmq", "--from", &from, "--url", &to], flags].concat(), &[], gateway.home())
}

fn limit(server: &Gateway, kind: &str, max: u64) {
    admin(server, &format!("PUT /{kind}/p"), json!({"pattern": "", "definition": {"max-length": max}}));
}

fn delayed_exchange() -> Value {
    let arguments = json!({"x-delayed-type": "direct"});
    json!({"exchanges": [{"vhost": "/", "name": "later", "type": "x-delayed-message", "arguments": arguments}]})
}

#[test]
fn existing_policies_are_kept_with_a_warning_if_they_differ() {
    for kind in ["policies", "operator-policies"] {
        let (old, gateway) = (old_server(), Gateway::start());
        fill(connect(&gateway, "/"), "q", &numbered(5));
        limit(&old, kind, 2);
        limit(&gateway, kind, 5);
        for flags in [&["--dry-run"][..], &["--vhost", "/", "--move-messages"], &[]] {
            let (code, _, error) = import(&old, &gateway, flags);
            assert_eq!(code, Some(0), "{kind}: {error}");
            assert!(error.contains("policy 'p' in vhost '/': kept as it is"), "{kind}: {error}");
        }
        assert_eq!(contents(connect(&gateway, "/"), "q"), numbered(5));
        limit(&old, kind, 5);
        let (code, _, error) = import(&old, &gateway, &[]);
        assert!(code == Some(0) && !error.contains("kept as it is"), "{kind}: {error}");
    }
}

#[test]
fn a_new_policy_is_refused_while_the_vhost_may_have_messages() {
    let old = old_server();
    limit(&old, "policies", 2);
    let stream = json!({"queues": [{"vhost": "/", "name": "q", "arguments": {"x-queue-type": "stream"}}]});
    let queue = json!({"queues": [{"vhost": "/", "name": "q"}]});
    for (definitions, count, expected) in
        [(&queue, 0, 0), (&queue, 5, 1), (&stream, 0, 0), (&stream, 5, 1), (&delayed_exchange(), 0, 1)]
    {
        let gateway = Gateway::start();
        admin(&gateway, "POST /definitions", definitions.clone());
        if count > 0 {
            publish(connect(&gateway, "/"), "", "q", &numbered(count));
        }
        for flags in [&["--dry-run"][..], &["--vhost", "/"], &[]] {
            let (code, _, error) = import(&old, &gateway, flags);
            assert_eq!(code, Some(expected), "{definitions} {count}: {error}");
            assert_eq!(error.contains("policy 'p' in vhost '/': a new policy"), expected == 1, "{error}");
        }
        let policies = get(&gateway, "/definitions")["policies"].take();
        assert_eq!(policies == json!([]), expected == 1, "{definitions} {count}: {policies}");
    }
}

#[test]
fn a_move_names_the_delayed_exchanges() {
    let (old, gateway) = (old_server(), Gateway::start());
    admin(&old, "POST /definitions", delayed_exchange());
    for (flags, warns) in [(&[][..], false), (&["--move-messages"], true)] {
        let (code, _, error) = import(&old, &gateway, flags);
        assert_eq!((code, error.contains("cannot be moved yet")), (Some(0), warns), "{error}");
    }
}

#[test]
fn a_move_fails_if_its_target_is_deleted_and_a_repeat_restores_the_definition() {
    let (old, gateway) = (old_server(), Gateway::start());
    let queue = json!({"vhost": "/", "name": "q", "arguments": {"x-max-priority": 3}});
    admin(&old, "POST /definitions", json!({"queues": [queue]}));
    publish(connect(&old, "/"), "", "q", &numbered(5));
    // The limit holds the move before its first message.
    limit(&gateway, "policies", 0);
    let (code, out, error) = std::thread::scope(|scope| {
        let command = scope.spawn(|| import(&old, &gateway, &["--move-messages"]));
        wait_until("a blocked move", || {
            (get(&gateway, "/routes")["routes"][0]["state"] == "blocked").then_some(())
        });
        admin(&gateway, "DELETE /queues/q", Value::Null);
        command.join().expect("the command")
    });
    assert!(code == Some(1) && out.contains("failed: framegate's queue was deleted"), "{out} {error}");
    assert_eq!(get(&gateway, "/queues")["queues"], json!([]));
    assert_eq!(get(&gateway, "/routes")["routes"], json!([]));

    admin(&gateway, "DELETE /policies/p", Value::Null);
    super::wait_for_ready(&old, "q", 5);
    let (code, out, error) = import(&old, &gateway, &["--move-messages"]);
    assert_eq!(code, Some(0), "{out} {error}");
    assert_eq!(get(&gateway, "/queues/q")["declared_arguments"]["x-max-priority"], 3);
    assert_eq!(contents(connect(&gateway, "/"), "q"), numbered(5));
}

#[test]
fn a_relay_waits_for_a_predeclared_queue_also_after_a_restart() {
    let (remote, gateway) = (Gateway::start(), Gateway::start());
    fill(connect(&remote, "/"), "q", &numbered(3));
    add(
        &gateway,
        json!({"from": "queue:q", "from_url": url(&remote), "to": "queue:q", "to_predeclared": true}),
    );
    wait_for_error(&gateway, "NOT_FOUND");
    let gateway = gateway.kill_and_restart();
    wait_for_error(&gateway, "NOT_FOUND");
    assert_eq!(get(&gateway, "/queues")["queues"], json!([]));
    connect(&gateway, "/").declare("q");
    wait_for(&gateway, "forwarded", 3);
}
