//! What the web console needs: browser logins, traffic by protocol, and the lists of plugins.

use std::io::Write as _;
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use harness::peers::amqp::Amqp;
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

use harness::client::{Client, column};

const TOKEN: &str = "cm9v/dA+==";
const CONFIG: &str = r#"
[[auth.users]]
name = "ann"
password = "pass: word"
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]
[[auth.tokens]]
name = "root"
token = "cm9v/dA+=="
tags = ["administrator"]
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]
[[auth.tokens]]
name = "mona"
token = "mona"
tags = ["monitoring"]
permissions = [{ vhost = "/" }]
[protocols.bunqueue]
webhooks.allow_addresses = ["127.0.0.0/8"]
[protocols.eventmesh]
hook_addresses = ["127.0.0.0/8"]
[protocols.cloudevents.webhooks]
plain_http = true
allow_addresses = ["127.0.0.0/8"]
"#;

pub(super) fn start_secured() -> (Gateway, Client, Client) {
    let gateway = Gateway::start_with(Options::default().config(CONFIG));
    let admin = gateway.admin().token(TOKEN);
    let monitor = gateway.admin().token("mona");
    (gateway, admin, monitor)
}

#[test]
fn browser_logs_in_without_a_native_prompt_and_opens_a_websocket() {
    let (gateway, ..) = start_secured();
    let address = gateway.address("http");
    let challenge = |path, headers: &[(&str, &str)]| {
        let response = http::Client::new(&address).headers(headers).fetch(path);
        assert_eq!(response.status, 401, "{path}");
        response.header("www-authenticate").expect("a challenge").to_owned()
    };
    assert!(challenge("/admin/v1/whoami", &[]).contains("Basic"));
    for path in ["/admin/v1/whoami", "/v1/sse?topic=t"] {
        let offered = challenge(path, &[("X-Requested-With", "XMLHttpRequest")]);
        assert!(offered.starts_with("Bearer") && !offered.contains("Basic"), "{path}: {offered}");
    }

    let open = |authorization: &str| {
        let protocols = format!("framegate.v1.json, authorization.{}", URL_SAFE_NO_PAD.encode(authorization));
        Ws::try_connect(&address, "", &protocols).expect("an upgrade")
    };
    open(&format!("Basic {}", STANDARD.encode("ann:pass: word"))).subscribe("s", "t");
    open(&format!("Bearer {TOKEN}")).subscribe("s", "t");
    let mut refused = open(&format!("Basic {}", STANDARD.encode("ann:wrong")));
    assert_eq!(std::iter::repeat_with(|| refused.receive()).find_map(Result::err), Some(4401));
}

#[test]
fn traffic_is_attributed_to_the_protocols_of_publishers_and_consumers() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let address = gateway.address("http");
    admin.post("/routes", json!({"name": "r", "from": "topic:orders", "to": "jobs:mail"}));
    let mut events = Sse::open(&address, "topic=orders", &[]);
    let mut publisher = Amqp::connect(&gateway.address("amqp"));
    let expected = [
        ("publisher:amqp", "exchange:amq.topic"),
        ("exchange:amq.topic", "topic:orders"),
        ("topic:orders", "consumer:cloudevents"),
        ("topic:orders", "route:r"),
        ("route:r", "queue:mail"),
        ("publisher:admin", "queue:mail"),
        ("queue:mail", "consumer:bunqueue"),
    ];
    wait_until("a sample with traffic on every path", || {
        publisher.publish(1, "amq.topic", "orders", 0, &[0, 0], b"x");
        events.next_event();
        admin.post("/job-queues/mail/jobs", json!({"data": 1}));
        let pulled = gateway.http_on("bunqueue-http").fetch("/queues/mail/jobs");
        assert_eq!(pulled.status, 200);
        let flow = admin.get("/flow");
        let has_traffic = |(from, to): &(&str, &str)| {
            let mut edges = flow["edges"].as_array().expect("edges").iter();
            edges.any(|edge| edge["from"] == *from && edge["to"] == *to && edge["rate"].as_f64() > Some(0.0))
        };
        expected.iter().all(has_traffic).then_some(())
    });
    assert_eq!(
        column(&admin.get("/history")["protocols"], "name"),
        json!(["admin", "amqp", "bunqueue", "cloudevents"])
    );
    for path in ["/queues/mail/history", "/topics/orders/history"] {
        assert_ne!(admin.get(path)["time_ms"], json!([]), "{path}");
    }
    assert_eq!(admin.get(&format!("/history?since_ms={}", u64::MAX))["time_ms"], json!([]));
    assert_eq!(admin.get("/routes/r")["to"], "jobs:mail");
    admin.fails("GET /routes/none", Value::Null, 404, "none");
    admin.fails("GET /queues/none/history", Value::Null, 404, "'none' does not exist");
    admin.fails("GET /topics/orders/groups/none/history", Value::Null, 404, "none");
    admin.fails("GET /flow?max=201", Value::Null, 400, "invalid max 201: expected 1 to 200");
}

#[test]
fn flow_shows_long_polls_while_they_wait() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "mail"}));
    let polls = [
        ("http", "/v1/queues/mail/events?wait=300"),
        ("http", "/v1/topics/t/events?group=g&wait=300"),
        ("bunqueue-http", "/queues/mail/jobs?timeout=60000"),
    ]
    .map(|(listener, path)| {
        let mut socket = TcpStream::connect(gateway.address(listener)).unwrap();
        write!(socket, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        socket
    });
    let shown = || {
        let flow = admin.get("/flow");
        [("queue:mail", "cloudevents"), ("group:1:t:g", "cloudevents"), ("queue:mail", "bunqueue")].map(
            |(from, protocol)| {
                let edge = json!({"from": from, "to": format!("consumer:{protocol}"), "rate": 0.0});
                flow["edges"].as_array().expect("edges").contains(&edge)
            },
        )
    };
    wait_until("an edge for each poll", || (shown() == [true; 3]).then_some(()));
    drop(polls);
    wait_until("the edges to end with the polls", || (shown() == [false; 3]).then_some(()));
}

#[test]
fn a_routes_job_queue_is_always_listed_and_counts_acknowledged_messages() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let address = gateway.address("http");
    admin.post("/routes", json!({"name": "r", "from": "topic:orders", "to": "jobs:mail"}));
    let totals = || column(&admin.get("/job-queues")["queues"], "completed_total");
    wait_until("the empty queue to be listed", || (totals() == json!([0])).then_some(()));
    let post = |path: &str, body: Value| {
        let headers = [("Content-Type", "application/json")];
        let response = http::Client::new(&address)
            .headers(&headers)
            .send_text(&format!("POST {path}"), &body.to_string());
        assert!(response.status < 300, "{path}: {}", response.text());
    };
    let complete_one = || {
        let id = wait_until("a job", || {
            let response = http::Client::new(&address).fetch("/v1/queues/mail/events?max=1&wait=1");
            serde_json::from_slice::<Value>(&response.body).ok()?.get(0)?.get("framegateackid").cloned()
        });
        post("/v1/acks", json!({"acks": [id]}));
    };
    post("/v1/topics/orders/events", json!(1));
    complete_one();
    assert_eq!(totals(), json!([1]));
    admin.post("/job-queues/mail/jobs", json!({"data": 2}));
    post("/v1/queues/mail/events", json!(3));
    complete_one();
    complete_one();
    assert_eq!(totals(), json!([3]));
}

#[test]
fn webhooks_of_all_protocols_are_listed_without_their_secrets() {
    let (gateway, admin, monitor) = start_secured();
    let receiver = Receiver::start();
    let url = format!("{}&key=classified", receiver.url());
    gateway.http().token(TOKEN).post("/v1/subscriptions", json!({"config": {"topic": "a"}, "sink": url}));
    let webhook = json!({"url": url, "events": ["job.failed"], "secret": "classified"});
    gateway.http_on("bunqueue-http").token(TOKEN).post("/webhooks", webhook);
    let subscription = json!({"url": url, "consumerGroup": "g", "topics": ["b"]});
    gateway.http_on("eventmesh-http").token(TOKEN).post("/eventmesh/subscribe", subscription);

    let webhooks = admin.get("/webhooks")["webhooks"].take();
    assert_eq!(column(&webhooks, "protocol"), json!(["bunqueue", "cloudevents", "eventmesh"]));
    assert_eq!(column(&webhooks, "source"), json!([null, "a", "b"]));
    assert_eq!(column(&webhooks, "pending"), json!([null, 0, 0]));
    assert_eq!(webhooks[0]["url"].as_str(), receiver.url().split('?').next());
    assert!(!webhooks.to_string().contains("classified"), "{webhooks}");
    let id = webhooks[1]["id"].as_str().expect("an id");
    let origin = receiver.url().splitn(4, '/').take(3).collect::<Vec<_>>().join("/");
    assert_eq!(column(&monitor.get(&format!("/webhooks?id={id}"))["webhooks"], "url"), json!([origin]));
}

#[test]
fn webhooks_of_all_protocols_report_their_failures_until_they_recover() {
    let (gateway, admin, _) = start_secured();
    let receiver = Receiver::with(|_| Reaction::status(415));
    let url = receiver.url();
    let subscription = json!({"config": {"topic": "a"}, "sink": url, "types": ["framegate.plain"],
        "retry": {"maxAttempts": 1}});
    gateway.http().token(TOKEN).post("/v1/subscriptions", subscription);
    gateway
        .http_on("bunqueue-http")
        .token(TOKEN)
        .post("/webhooks", json!({"url": url, "events": ["job.pushed"]}));
    let subscription = json!({"url": url, "consumerGroup": "g", "topics": ["b"]});
    gateway.http_on("eventmesh-http").token(TOKEN).post("/eventmesh/subscribe", subscription);
    // The filter skips this event, which is neither delivered nor failed.
    admin.post("/exchanges/amq.topic/publish", json!({"key": "a", "data": "other type"}));
    let publish_and_expect = |delivered: u64, error: Value| {
        gateway.http().token(TOKEN).post("/v1/topics/a/events", json!(1));
        gateway.http().token(TOKEN).post("/v1/topics/b/events", json!(1));
        admin.post("/job-queues/mail/jobs", json!({"data": 1}));
        wait_until("each webhook to report the outcome", || {
            let webhooks = admin.get("/webhooks")["webhooks"].take();
            let has_outcome =
                |row: &Value| row["delivered"] == delivered && row["failed"] == 1 && row["error"] == error;
            (0..3).all(|index| has_outcome(&webhooks[index])).then_some(())
        });
        let headers = [("Authorization", &*format!("Bearer {TOKEN}"))];
        let own = gateway.http().headers(&headers).fetch("/v1/subscriptions");
        assert_eq!(own.text().contains("lastError"), !error.is_null(), "{}", own.text());
    };
    publish_and_expect(0, json!("HTTP status 415"));
    receiver.react(|_| Reaction::status(200));
    publish_and_expect(1, Value::Null);
}

#[test]
fn schedules_and_agents_are_listed_without_their_content() {
    let (gateway, admin, monitor) = start_secured();
    let schedule = json!({"name": "daily", "queue": "mail", "data": "classified", "repeatEvery": 86_400_000});
    gateway.http_on("bunqueue-http").token(TOKEN).post("/crons", schedule);
    for agent in ["writer", "editor"] {
        gateway.http().token(TOKEN).put(&format!("/a2a/agents/{agent}/card"), json!({"name": agent}));
        gateway
            .http()
            .token(TOKEN)
            .post("/a2a/tasks", json!({"targetAgent": agent, "message": "classified"}));
    }
    admin.post("/job-queues/mail/jobs", json!({"data": 1, "delay_ms": 3_600_000}));

    assert_eq!(admin.get("/job-queues/mail")["delayed"], 1);
    let schedules = admin.get("/schedules?queue=mail");
    let tasks = monitor.get("/agent-tasks?agent=editor");
    assert_eq!(column(&schedules["schedules"], "every_ms"), json!([86_400_000]));
    assert_eq!(column(&tasks["tasks"], "agent"), json!(["editor"]));
    assert!(!format!("{schedules} {tasks}").contains("classified"));
    assert_eq!(column(&monitor.get("/agents?search=WRIT")["agents"], "name"), json!(["writer"]));

    admin.delete("/schedules/daily");
    admin.fails("DELETE /schedules/daily", Value::Null, 404, "schedule \"daily\" does not exist");
}

#[test]
fn flow_shows_bindings_among_many_deeper_queues() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    for name in (0..8).map(|index| format!("q{index}")) {
        admin.post("/queues", json!({"name": name}));
        admin.post(&format!("/queues/{name}/publish"), json!({"data": "x"}));
    }
    admin.post("/queues", json!({"name": "empty"}));
    admin.post("/bindings", json!({"exchange": "amq.direct", "queue": "empty"}));
    // After a restart, no publisher is linked to the queues.
    let gateway = gateway.restart();
    let admin = gateway.admin();
    assert_eq!(column(&admin.get("/flow?max=4")["edges"], "to"), json!(["queue:empty"]));
    for index in 0..8 {
        admin.post("/bindings", json!({"exchange": "amq.fanout", "queue": format!("q{index}")}));
    }
    assert_eq!(column(&admin.get("/flow?max=4")["edges"], "from"), json!(vec!["exchange:amq.fanout"; 3]));
}

#[test]
fn a_job_queue_that_may_not_be_read_is_not_reported_as_empty() {
    let (_gateway, admin, _) = start_secured();
    admin.post("/job-queues/mail/jobs", json!({"data": 1}));
    let token = json!({"name": "w", "scopes": ["tag:administrator", "write:queue:mail"]});
    let writer = admin.clone().token(admin.post("/tokens", token)["token"].as_str().expect("a token"));
    writer.fails("GET /job-queues/mail", Value::Null, 403, "read permission");
}

#[test]
fn a_first_administrator_who_could_not_log_in_is_refused() {
    let gateway = Gateway::start();
    let user = json!({"password": "secret", "tags": ["administrator"]});
    gateway.admin().fails("PUT /users/ops:admin", user.clone(), 409, "must have no colon");
    gateway.admin().put("/users/ops", user.clone());
    let admin = gateway.admin().password("ops", "secret");
    let warnings = admin.put("/users/ops:admin", user)["warnings"].to_string();
    assert!(warnings.contains("cannot log in over HTTP"), "{warnings}");
    admin.fails("DELETE /users/ops", Value::Null, 409, "the last administrator");
}
