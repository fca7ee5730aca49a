//! `/metrics`, and moving messages between queues while the server is killed.

mod moves;

use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, args};
use harness::{Gateway, Options, http};

const USERS: &str = r#"
vhosts = ["/", "other"]
[[auth.users]]
name = "app"
password = "app"
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
[[auth.tokens]]
name = "prometheus"
token = "monitor-token"
tags = ["monitoring"]
permissions = [{ vhost = "*" }]
[[auth.tokens]]
name = "tenant"
token = "tenant-token"
tags = ["monitoring"]
permissions = [{ vhost = "other" }]
[[auth.tokens]]
name = "shop"
token = "shop-token"
permissions = [{ vhost = "/", read = "shop" }]
"#;

/// Declares a durable queue, and returns once it holds `count` confirmed messages.
fn fill(client: &mut Amqp, queue: &str, count: usize) {
    client.declare(queue);
    for _ in 0..count {
        client.publish(1, "", queue, 0, PERSISTENT, b"body");
        client.expect_method(BASIC_ACK);
    }
}

fn with_confirms(mut client: Amqp) -> Amqp {
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client
}

fn value(page: &str, series: &str) -> f64 {
    let line = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{series} is missing in:\n{page}"))
}

/// Returns the `queue` labels of a page, as they are written.
fn queues(page: &str) -> Vec<&str> {
    let lines = page.lines().filter(|line| line.starts_with("framegate_queue_messages_ready{"));
    lines.filter_map(|line| Some(line.split_once(",queue=\"")?.1.rsplit_once("\"}")?.0)).collect()
}

#[test]
fn server_without_logins_reports_queues_topics_and_groups() {
    let gateway = Gateway::start();
    let mut client = with_confirms(Amqp::connect(&gateway.address("amqp")));
    fill(&mut client, "q", 3);
    client.get("q").expect("a message");
    let address = gateway.address("http");
    assert_eq!(http::Client::new(&address).fetch("/v1/topics/t/events?group=g&wait=0").status, 200);
    let event = serde_json::json!({"specversion": "1.0", "id": "1", "source": "/test", "type": "test"});
    assert_eq!(http::publish(&address, "t", &event).status, 202);

    let page = gateway.http().fetch("/metrics").expect_status(200).text();
    for (series, expected) in [
        (r#"framegate_queue_messages_ready{vhost="/",queue="q"}"#, 2.0),
        (r#"framegate_queue_messages_unacked{vhost="/",queue="q"}"#, 1.0),
        (r#"framegate_queue_messages_published_total{vhost="/",queue="q"}"#, 3.0),
        (r#"framegate_queue_messages_delivered_total{vhost="/",queue="q"}"#, 1.0),
        (r#"framegate_topic_events_published_total{vhost="/",topic="t"}"#, 1.0),
        (r#"framegate_group_lag_events{vhost="/",topic="t",group="g"}"#, 1.0),
        ("framegate_messages_ready", 2.0),
        ("framegate_groups_lag_events", 1.0),
        (r#"framegate_alarm{alarm="disk_full"}"#, 0.0),
        (r#"framegate_delivery_wait_seconds_bucket{le="+Inf"}"#, 1.0),
    ] {
        assert_eq!(value(&page, series).to_string(), f64::to_string(&expected), "{series}");
    }
    assert!(value(&page, "framegate_publish_confirm_seconds_count") >= 4.0);
    for direction in ["in", "out"] {
        assert!(
            value(&page, &format!("framegate_listener_bytes_{direction}_total{{listener=\"http\"}}")) > 100.0
        );
    }
}

#[test]
fn scrape_names_only_what_its_caller_may_see() {
    let gateway = Gateway::start_with(Options::default().config(USERS));
    for (vhost, queue) in [("/", "payroll"), ("/", "shop"), ("other", "rented")] {
        let mut client = Amqp::login_as(&gateway.address("amqp"), vhost, b"\0app\0app");
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        fill(&mut with_confirms(client), queue, 1);
    }
    for (token, expected) in [
        (None, &[][..]),
        (Some("wrong"), &[]),
        (Some("shop-token"), &["shop"]),
        (Some("tenant-token"), &["rented"]),
        (Some("monitor-token"), &["payroll", "shop", "rented"]),
    ] {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let headers: Vec<_> = bearer.iter().map(|bearer| ("Authorization", bearer.as_str())).collect();
        let page = gateway.http().headers(&headers).fetch("/metrics").expect_status(200).text();
        assert_eq!(queues(&page), expected, "{token:?}");
        assert_eq!(page.contains("payroll"), expected.contains(&"payroll"), "{token:?}");
        assert_eq!(value(&page, "framegate_scrape_authenticated") > 0.0, !expected.is_empty());
        assert_eq!(value(&page, "framegate_messages_ready") as u64, 3);
    }
    let refused = gateway.metric("framegate_listener_logins_refused_total");
    assert_eq!(refused as u64, 1, "only the wrong token is a refused login");
}

#[test]
fn series_are_limited_to_the_deepest_queues_and_exclude_exclusive_ones() {
    let gateway = Gateway::start();
    let mut client = with_confirms(Amqp::connect(&gateway.address("amqp")));
    for (queue, count) in [("a", 1), ("b", 0), (r#"c "\"#, 2)] {
        fill(&mut client, queue, count);
    }
    client.send_declare(1, "private", EXCLUSIVE, &[]);
    client.expect_method(QUEUE_DECLARE_OK);

    assert_eq!(queues(&gateway.http().fetch("/metrics").expect_status(200).text()), ["a", "b", r#"c \"\\"#]);
    let page = gateway.http().fetch("/metrics?objects_max=2").expect_status(200).text();
    assert_eq!(queues(&page), [r#"c \"\\"#, "a"]);
    assert_eq!(value(&page, r#"framegate_scrape_omitted_objects{kind="queue"}"#) as u64, 1);
    assert_eq!(value(&page, "framegate_queues") as u64, 4);
    for invalid in ["-1", "many", "100001"] {
        let path = format!("/metrics?objects_max={invalid}");
        let response = gateway.http().fetch(&path);
        assert!(response.status == 400 && response.text().contains(invalid), "{}", response.text());
    }
}
