//! Authentication, paths, errors, lists and health checks.

use harness::{Gateway, http};
use serde_json::{Value, json};

use super::{Server, column};
use crate::tls::authority::{Authority, tls_setting};

#[test]
fn listener_is_off_by_default() {
    assert!(!Gateway::start().listeners().contains_key("amqp-http"));
}

#[test]
fn errors_have_rabbitmqs_status_and_body() {
    let server = Server::start();
    let address = server.0.address("amqp-http");
    let anonymous = http::Client::new(&address).fetch("/api/overview");
    assert_eq!(anonymous.status, 401);
    assert_eq!(anonymous.header("www-authenticate"), Some("Basic realm=\"RabbitMQ Management\""));
    let headers = [("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q="), ("Origin", "http://localhost:1")];
    assert_eq!(
        http::Client::new(&address).headers(&headers).send_bytes("PUT /api/vhosts/x", b"").status,
        403
    );

    let missing = json!({"error": "Object Not Found", "reason": "Not Found"});
    for path in ["queues/%2F/nope", "queues/nope", "exchanges/billing/nope", "shovels", "federation-links"] {
        assert_eq!(server.0.rabbitmq().expect(404, &format!("GET /{path}"), &Value::Null), missing, "{path}");
    }
    for path in ["queues/%2F/nope", "queues/%2F/nope/contents", "exchanges/%2F/nope", "users/x", "vhosts/x"] {
        assert_eq!(
            server.0.rabbitmq().expect(404, &format!("DELETE /{path}"), &Value::Null),
            missing,
            "{path}"
        );
    }
    server.0.rabbitmq().expect(404, "PUT /queues/nope/q", &json!({}));
    assert_eq!(
        server.0.rabbitmq().password("guest", "guest").send_text("POST /overview", "").header("allow"),
        Some("GET")
    );
    for body in ["{", "[]", r#"{"durable":"maybe"}"#, r#"{"arguments":3}"#] {
        assert_eq!(
            server.0.rabbitmq().password("guest", "guest").send_text("PUT /queues/%2F/q", body).status,
            400,
            "{body}"
        );
    }
    assert!(server.refusal("GET /queues/%ff", Value::Null).contains("'%ff'"));
    assert_eq!(server.0.rabbitmq().expect(200, "GET /queues", &Value::Null), json!([]));
}

#[test]
fn path_segments_are_decoded_once() {
    let server = Server::start();
    server.0.rabbitmq().expect(201, "PUT /queues/%2f/a+b%2Fc%2520", &json!({}));
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /queues/%2F/", &Value::Null), "name"),
        ["a+b/c%20"]
    );
    assert_eq!(server.0.rabbitmq().expect(200, "GET /exchanges/%2F/amq.default", &Value::Null)["name"], "");
}

#[test]
fn lists_gather_all_shards_and_are_sorted_filtered_and_paged() {
    let server = Server::start();
    for (path, length) in [("%2F/jobs.b", 30), ("billing/Jobs.a", 4), ("billing/other", 200)] {
        server.0.rabbitmq().expect(
            201,
            &format!("PUT /queues/{path}"),
            &json!({"arguments": {"x-max-length": length}}),
        );
    }
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /queues?sort=", &Value::Null), "name"),
        ["jobs.b", "Jobs.a", "other"]
    );
    let sorted = server.0.rabbitmq().expect(
        200,
        "GET /queues?sort=arguments.x-max-length&sort_reverse=true",
        &Value::Null,
    );
    assert_eq!(column(&sorted, "name"), ["other", "jobs.b", "Jobs.a"]);
    assert_eq!(
        server.0.rabbitmq().expect(
            200,
            "GET /queues/%2F?columns=name,message_stats.publish_details.rate,nope",
            &Value::Null
        ),
        json!([{"name": "jobs.b", "message_stats": {"publish_details": {"rate": 0.0}}}])
    );
    assert_eq!(
        server.0.rabbitmq().expect(
            200,
            "GET /queues?page=2&page_size=1&name=JOBS&columns=name",
            &Value::Null
        ),
        json!({
            "items": [{"name": "Jobs.a"}],
            "page": 2, "page_count": 2, "page_size": 1, "item_count": 1,
            "filtered_count": 2, "total_count": 3,
        })
    );
    let page = server.0.rabbitmq().expect(
        200,
        "GET /queues?page=1&use_regex=true&name=%5E(OTHER%7Cx)$",
        &Value::Null,
    );
    assert_eq!(column(&page["items"], "name"), ["other"]);
    // Look-around needs backtracking, and the second pattern is too large.
    for pattern in ["(?!jobs)", "(.%7B99%7D)%7B99%7D"] {
        let reason =
            server.refusal(&format!("GET /queues?page=1&use_regex=true&name={pattern}"), Value::Null);
        assert!(reason.starts_with("invalid name"), "{reason}");
    }
    assert_eq!(
        server.0.rabbitmq().expect(200, "GET /queues?page=1&name=nothing", &Value::Null)["page_count"],
        0
    );
    for query in ["page=2", "page=0", "page=x", "page=1&page_size=501", "page=1&use_regex=true&name=("] {
        server.0.rabbitmq().expect(400, &format!("GET /queues?{query}"), &Value::Null);
    }
    assert_eq!(server.0.rabbitmq().expect(200, "GET /overview", &Value::Null)["object_totals"]["queues"], 3);
}

#[test]
fn health_checks_and_nodes_describe_the_server() {
    let server = Server::start();
    let address = server.0.address("amqp");
    let port = format!("health/checks/port-listener/{}", address.rsplit(':').next().expect("a port"));
    for path in ["health/checks/alarms", "healthchecks/node", "aliveness-test/billing"] {
        assert_eq!(
            server.0.rabbitmq().expect(200, &format!("GET /{path}"), &Value::Null),
            json!({"status": "ok"}),
            "{path}"
        );
    }
    assert_eq!(server.0.rabbitmq().expect(200, &format!("GET /{port}"), &Value::Null)["status"], "ok");
    assert_eq!(
        server.0.rabbitmq().expect(503, "GET /health/checks/port-listener/1", &Value::Null)["status"],
        "failed"
    );
    let name = server.0.rabbitmq().expect(200, "GET /overview", &Value::Null)["node"].clone();
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /nodes", &Value::Null), "name"),
        std::slice::from_ref(&name)
    );
    assert_eq!(
        server.0.rabbitmq().expect(
            200,
            &format!("GET /nodes/{}", name.as_str().expect("a name")),
            &Value::Null
        )["running"],
        true
    );
    server.0.rabbitmq().expect(204, "PUT /cluster-name", &json!({"name": "eu"}));
    assert_eq!(server.0.rabbitmq().expect(200, "GET /cluster-name", &Value::Null), json!({"name": "eu"}));
}

#[test]
fn certificate_check_fails_if_a_certificate_expires_within_the_period() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let tls = tls_setting(&Authority::new(dir.path(), "authority").certify("server"), None);
    let server =
        Server::start_with(&format!("listeners.amqps.addr = '127.0.0.1:0'\nlisteners.amqps.tls = {tls}\n"));
    for (period, status) in [("1/months", 200), ("100/years", 503), ("1/ages", 400), ("x/days", 400)] {
        server.0.rabbitmq().expect(
            status,
            &format!("GET /health/checks/certificate-expiration/{period}"),
            &Value::Null,
        );
    }
}

#[test]
fn root_leads_to_the_console() {
    let server = Server::start();
    let response = server.0.http_on("amqp-http").fetch("/");
    let console = format!("http://{}/", server.0.address("http"));
    assert_eq!((response.status, response.header("location")), (307, Some(console.as_str())));
}
