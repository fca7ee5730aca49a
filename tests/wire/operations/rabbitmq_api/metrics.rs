//! The metric names of RabbitMQ's Prometheus plugin.

use serde_json::{Value, json};

use super::Server;

const ENABLED: &str = "metrics.rabbitmq_names = true\n";
const GUEST: [(&str, &str); 1] = [("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q=")];

#[track_caller]
fn assert_has_lines(text: &str, lines: &[&str]) {
    for line in lines {
        assert!(text.lines().any(|found| found == *line), "{line} is missing from:\n{text}");
    }
    assert_eq!(text.find("# EOF\n"), Some(text.len() - "# EOF\n".len()));
}

#[test]
fn the_names_are_off_by_default() {
    let server = Server::start();
    assert!(!server.0.http().fetch("/metrics").text().contains("rabbitmq_"));
    assert_eq!(server.0.http().fetch("/metrics/per-object").status, 404);
}

#[test]
fn totals_cover_all_shards_and_queues_have_their_own_endpoints() {
    let server = Server::start_with(ENABLED);
    server.0.rabbitmq().expect(204, "PUT /cluster-name", &json!({"name": "a\"b"}));
    for (vhost, key) in [("%2F", "q"), ("billing", "q"), ("billing", "missing")] {
        server.0.rabbitmq().password("guest", "guest").send_text(&format!("PUT /queues/{vhost}/q"), "{}");
        let message = json!({"routing_key": key, "payload": "x"});
        server.0.rabbitmq().expect(200, &format!("POST /exchanges/{vhost}/amq.default/publish"), &message);
    }
    let mut client = server.connect("billing");
    client.consume("q", "worker", 0);
    harness::wait_until("the delivery", || {
        (server.0.rabbitmq().expect(200, "GET /queues/billing/q", &Value::Null)["messages_ready"] == 0)
            .then_some(())
    });

    let text = server.0.http().fetch("/metrics").text();
    assert_has_lines(
        &text,
        &[
            "rabbitmq_queues 2",
            "rabbitmq_queue_messages 2",
            "rabbitmq_queue_messages_ready 1",
            "rabbitmq_queue_messages_unacked 1",
            "rabbitmq_global_consumers 1",
            "rabbitmq_channels 1",
            "rabbitmq_queues_created_total 2",
            "rabbitmq_global_messages_routed_total 2",
            "rabbitmq_global_messages_delivered_total 1",
            "rabbitmq_global_messages_unroutable_dropped_total 1",
            "rabbitmq_alarms_memory_used_watermark 0",
            r#"framegate_queue_messages_ready{vhost="/",queue="q"} 1"#,
        ],
    );
    assert!(text.contains(r#"rabbitmq_cluster="a\"b",rabbitmq_endpoint="aggregated"} 1"#), "{text}");
    assert_has_lines(
        &server.0.http().fetch("/metrics/per-object").text(),
        &[r#"rabbitmq_queue_messages_unacked{vhost="billing",queue="q"} 1"#, "rabbitmq_queues 2"],
    );
    assert_has_lines(
        &server.0.http().fetch("/metrics/detailed?family=queue_coarse_metrics").text(),
        &[
            r#"rabbitmq_detailed_queue_messages{vhost="/",queue="q"} 1"#,
            r#"rabbitmq_detailed_queue_consumers{vhost="billing",queue="q"} 1"#,
        ],
    );
}

#[test]
fn a_scrape_names_only_the_queues_that_its_user_may_see() {
    let server = Server::start_with(ENABLED);
    let definitions = json!({
        "users": [{"name": "guest", "password": "guest", "tags": "administrator"}],
        "permissions": [{"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
        "queues": [{"vhost": "/", "name": "own"}, {"vhost": "billing", "name": "secret"}],
    });
    server.0.rabbitmq().expect(204, "POST /definitions", &definitions);
    for path in ["/metrics/per-object", "/metrics/detailed"] {
        let [anonymous, guest] =
            [&[][..], &GUEST[..]].map(|headers| server.0.http().headers(headers).fetch(path).text());
        assert!(
            anonymous.contains("rabbitmq_identity_info") && !anonymous.contains("queue=\""),
            "{anonymous}"
        );
        assert!(guest.contains("queue=\"own\"") && !guest.contains("secret"), "{guest}");
    }
}
