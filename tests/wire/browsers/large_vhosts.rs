//! Scrapes, overviews and lists of a vhost that has too many topics to read them all.

use harness::websocket::Ws;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

const CONFIG: &str = r#"
vhosts = ["/", "small"]
listeners.amqp-http.addr = "127.0.0.1:0"
[[auth.tokens]]
name = "root"
token = "root-token"
tags = ["administrator"]
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
[[auth.tokens]]
name = "tenant"
token = "tenant-token"
tags = ["management"]
permissions = [{ vhost = "/", read = "u1009." }]
"#;
const TOPICS: usize = 10_100;

struct Server(Gateway);

impl Server {
    /// Reads a path as the administrator, and checks that the shard reads only a few topics for it.
    fn get_cheaply(&self, path: &str) -> http::Response {
        let inspected = || self.0.metric("framegate_topics_inspected_total");
        let before = inspected();
        let listener = if path.starts_with("/api/") { "amqp-http" } else { "http" };
        let response = self.0.http_on(listener).token("root-token").fetch(path).expect_success();
        let work = inspected() - before;
        assert!((1.0..500.0).contains(&work), "{path} read {work} topics");
        response
    }
}

fn names(rows: &Value) -> Vec<&str> {
    rows.as_array().expect("rows").iter().map(|row| row["name"].as_str().expect("a name")).collect()
}

/// Starts a server whose default vhost has one event in each of `u00000` to `u10099`, and the topic `zone`.
fn start() -> Server {
    let server = Server(Gateway::start_with(Options::default().config(CONFIG)));
    let socket = Ws::try_connect(&server.0.address("http"), "?access_token=root-token", "framegate.v1.json");
    let mut socket = socket.expect("a WebSocket");
    let event = json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t"});
    for first in (0..TOPICS).step_by(100) {
        let publish = |n| format!(r#"{{"op":"publish","id":{n},"topic":"u{n:05}","event":{event}}}"#);
        socket.send_text(&format!("[{}]", Vec::from_iter((first..first + 100).map(publish)).join(",")));
        (0..100).for_each(|_| assert_eq!(socket.message()["op"], "ok"));
    }
    server.0.admin().token("root-token").send_text("POST /topics", r#"{"name": "zone"}"#).expect_success();
    server
        .0
        .admin()
        .token("root-token")
        .send_text("POST /topics?vhost=small", r#"{"name": "a"}"#)
        .expect_success();
    for queue in ["a", "u10001.queue"] {
        server.0.admin().token("root-token").post("/queues", json!({"name": queue}));
    }
    server
}

/// One test, because filling the vhost takes most of its time.
#[test]
fn monitoring_reads_only_the_topics_that_it_reports() {
    let server = start();
    check_rates(&server);
    check_totals(&server);
    check_pages(&server);
    check_searches(&server);
}

/// A topic that is not declared still has a rate and a history, and appears in the flow graph.
fn check_rates(server: &Server) {
    let busy = |value: &Value| value.as_f64() > Some(0.0);
    let topic = "/admin/v1/topics/u10099";
    wait_until("a sample in which this topic is the busiest", || {
        server.0.http().token("root-token").send_text("POST /v1/topics/u10099/events", "x").expect_success();
        let history = server.0.http().token("root-token").get(&format!("{topic}/history"));
        let flow = server.0.admin().token("root-token").get("/flow");
        let is_reported = busy(&server.0.http().token("root-token").get(topic)["rates"]["published"])
            && busy(&server.0.admin().token("root-token").get("/overview")["rates"]["published"])
            && history["ready"].as_array().and_then(|ready| ready.last()).is_some_and(busy)
            && flow["nodes"]
                .as_array()
                .is_some_and(|nodes| nodes.iter().any(|node| node["id"] == "topic:u10099"));
        (is_reported && flow["omitted"]["nodes"].as_u64() > Some(10_000)).then_some(())
    });
}

fn check_totals(server: &Server) {
    let events = TOPICS as u64 - 1
        + server.0.admin().token("root-token").get("/topics/u10099")["events"].as_u64().expect("events");
    let metrics = server.get_cheaply("/metrics").text();
    for line in [
        "framegate_topics 10102",
        r#"framegate_scrape_omitted_objects{kind="topic"} 10100"#,
        r#"framegate_topic_events{vhost="/",topic="zone"} 0"#,
        r#"framegate_topic_events{vhost="small",topic="a"} 0"#,
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line}\n{metrics}");
    }
    let overview = server.get_cheaply("/admin/v1/overview").json();
    assert_eq!([&overview["totals"]["topics"], &overview["messages"]["published"]], [10_102, events]);
    let overview = server.get_cheaply("/api/overview").json();
    assert_eq!(
        [&overview["object_totals"]["queues"], &overview["queue_totals"]["messages"]],
        [10_104, events]
    );
    assert_eq!(server.get_cheaply("/api/vhosts/%2F").json()["messages"], events);
    for path in ["/admin/v1/flow", "/admin/v1/queues", "/admin/v1/topics/u00007"] {
        server.get_cheaply(path);
    }
    // A restricted user learns nothing about the topics of others.
    assert_eq!(
        server.0.http_on("amqp-http").token("tenant-token").fetch("/api/overview").expect_success().json()["queue_totals"]
            ["messages"],
        0
    );
}

fn check_pages(server: &Server) {
    for (query, expected, total) in [
        ("max=2", &["u00000", "u00001"][..], 10_101),
        ("sort=name&offset=10099&max=50", &["u10099", "zone"], 10_101),
        ("sort=-name&offset=1&max=2", &["u10099", "u10098"], 10_101),
        ("offset=20000&max=2", &[], 10_101),
        ("all_vhosts=true&offset=10100&max=5", &["zone", "a"], 10_102),
    ] {
        let page = server.get_cheaply(&format!("/admin/v1/topics?{query}")).json();
        assert_eq!((&names(&page["topics"])[..], &page["total"]), (expected, &json!(total)), "{query}");
        assert!(page["partial"].is_null(), "{query}");
    }
    for (number, expected) in
        [(1, ["a", "u00000", "u00001", "u00002"]), (2501, ["u09999", "u10000", "u10001", "u10001.queue"])]
    {
        let page = server.get_cheaply(&format!("/api/queues/%2F?page={number}&page_size=4")).json();
        assert_eq!((&names(&page["items"])[..], &page["total_count"]), (&expected[..], &json!(10_103)));
    }
}

fn check_searches(server: &Server) {
    for query in ["search=U10098", "name=*1009*8"] {
        let found = server.0.admin().token("root-token").get(&format!("/topics?{query}"));
        assert_eq!((names(&found["topics"]), &found["partial"]), (vec!["u10098"], &Value::Null), "{query}");
    }
    assert_eq!(
        names(
            &server.0.http_on("amqp-http").token("root-token").get("/api/queues?page=1&name=10098")["items"]
        ),
        ["u10098"]
    );
    let visible = server
        .0
        .http_on("amqp-http")
        .token("tenant-token")
        .fetch("/api/queues/%2F?page=1")
        .expect_success()
        .json();
    assert_eq!(names(&visible["items"]), Vec::from_iter((10_090..10_100).map(|number| format!("u{number}"))));

    let sorted = server.0.admin().token("root-token").get("/topics?sort=events&max=1");
    assert_eq!((names(&sorted["topics"]), &sorted["partial"]), (vec!["zone"], &json!(true)));
    let filtered = server
        .0
        .http_on("amqp-http")
        .token("root-token")
        .fetch("/api/queues?page=1&page_size=1&sort=messages")
        .expect_success();
    assert_eq!(filtered.header("framegate-partial"), Some("true"));
}
