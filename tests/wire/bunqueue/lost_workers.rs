//! A job that kills its worker runs out of attempts, and a wait over HTTP gives the error of a failed job.

use harness::bunqueue::{Bunqueue, map};
use harness::client::Client;
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::stomp::Stomp;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

const LOST: &str = "Job stalled: the connection to its worker was lost";

/// Ends a worker's connection cleanly. Dropping it instead is a crash.
type Close = Box<dyn FnOnce()>;

/// Connects a worker, and returns once it holds a job of the queue.
type Worker = fn(&Gateway, &str) -> Close;

const WORKERS: [(&str, Worker); 5] =
    [("tcp", tcp), ("job-ws", job_websocket), ("v1-ws", websocket), ("raw-tcp", raw_tcp), ("stomp", stomp)];

/// The protocol has no closing command, so a worker returns its jobs first, as bunqueue's clients do.
fn tcp(gateway: &Gateway, queue: &str) -> Close {
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let reply =
        client.ok("PULL", [("queue", queue.into()), ("owner", "w".into()), ("timeout", 30_000.into())]);
    let lock = [("id", reply.get("job").get("id").clone()), ("token", reply.get("token").clone())];
    Box::new(move || drop(client.ok("MoveToWait", lock)))
}

fn job_websocket(gateway: &Gateway, queue: &str) -> Close {
    let mut socket = Ws::try_open(&gateway.address("bunqueue-http"), "/ws", "").expect("a socket");
    socket.send_text(&json!({"cmd": "PULL", "queue": queue, "timeout": 30_000, "reqId": "r"}).to_string());
    while socket.message()["reqId"] != "r" {}
    Box::new(move || socket.close())
}

fn websocket(gateway: &Gateway, queue: &str) -> Close {
    let mut socket = Ws::connect(&gateway.address("http"));
    socket.call(json!({"op": "subscribe", "sub": "s", "queue": queue, "ack": "explicit"}));
    socket.message();
    Box::new(move || socket.close())
}

fn raw_tcp(gateway: &Gateway, queue: &str) -> Close {
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let tag =
        client.ok("GET", json!({"queueName": queue, "autoAck": false}))["message"]["deliveryTag"].take();
    Box::new(move || drop(client.ok("NACK", json!({"deliveryTag": tag, "requeue": true}))))
}

fn stomp(gateway: &Gateway, queue: &str) -> Close {
    let mut client = Stomp::connect(gateway);
    let destination = format!("/amq/queue/{queue}");
    client.call("SUBSCRIBE", &[("id", "1"), ("destination", &destination), ("ack", "client")], b"");
    client.expect("MESSAGE");
    Box::new(move || client.call("DISCONNECT", &[], b""))
}

fn jobs(gateway: &Gateway) -> Client {
    gateway.http_on("bunqueue-http")
}

/// Waits until no worker holds the job, and returns its state and its number of attempts.
fn released(gateway: &Gateway, id: &str) -> Value {
    wait_until("the job to leave its worker", || {
        let job = gateway.admin().get(&format!("/jobs/{id}"));
        (job["state"] != "active").then(|| json!([job["state"], job["attempts"]]))
    })
}

fn failure(error: &str) -> Value {
    json!({"ok": true, "completed": false, "failed": true, "error": error})
}

#[test]
fn lost_connection_uses_an_attempt_and_a_clean_close_uses_none() {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default()));
    for (name, worker) in WORKERS {
        jobs(&gateway)
            .post(&format!("/queues/{name}/jobs"), json!({"data": 1, "jobId": name, "attempts": 2}));
        worker(&gateway, name)();
        assert_eq!(released(&gateway, name), json!(["waiting", 0]), "{name}");
        drop(worker(&gateway, name));
        assert_eq!(released(&gateway, name), json!(["waiting", 1]), "{name}");
        drop(worker(&gateway, name));
        assert_eq!(released(&gateway, name), json!(["failed", 2]), "{name}");
        assert_eq!(jobs(&gateway).post(&format!("/jobs/{name}/wait"), json!({})), failure(LOST), "{name}");
    }
}

#[test]
fn routed_event_that_kills_its_worker_fails_after_three_attempts() {
    let gateway = Gateway::start();
    gateway.admin().post("/routes", json!({"from": "topic:t", "to": "jobs:q"}));
    gateway.http().publish_json("t", &json!(1)).expect_status(202);
    for _ in 0..3 {
        drop(websocket(&gateway, "q"));
    }
    let job = wait_until("the job to fail", || {
        gateway.admin().get("/job-queues/q/jobs?state=failed")["jobs"].get(0).cloned()
    });
    assert_eq!([&job["attempts"], &job["error"]], [&json!(3), &json!(LOST)]);
}

#[test]
fn shutdown_uses_no_attempt() {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default()));
    let _workers = WORKERS.map(|(name, worker)| {
        jobs(&gateway)
            .post(&format!("/queues/{name}/jobs"), json!({"data": 1, "jobId": name, "attempts": 1}));
        worker(&gateway, name)
    });
    let gateway = gateway.restart();
    for (name, _) in WORKERS {
        assert_eq!(gateway.admin().get(&format!("/jobs/{name}"))["attempts"], 0, "{name}");
    }
}

#[test]
fn last_failure_ends_a_wait_over_http_but_not_over_tcp() {
    let gateway = Gateway::start();
    let mut worker = Bunqueue::connect(&gateway.address("bunqueue"));
    jobs(&gateway).post("/queues/q/jobs", json!({"data": 1, "jobId": "j", "attempts": 2, "backoff": 0}));
    let tcp_wait = worker.send("WaitJob", map([("id", "j".into())]));
    let mut pull = |error: Option<&str>| {
        worker.ok("PULL", [("queue", "q".into()), ("timeout", 30_000.into())]);
        if let Some(error) = error {
            worker.ok("FAIL", [("id", "j".into()), ("error", error.into())]);
        }
    };
    let http = jobs(&gateway);
    std::thread::scope(|scope| {
        let http_wait = scope.spawn(|| http.post("/jobs/j/wait", json!({})));
        pull(Some("first"));
        assert_eq!(http.post("/jobs/j/wait", json!({"timeout": 1})), json!({"ok": true, "completed": false}));
        pull(Some("last"));
        assert_eq!(http_wait.join().unwrap(), failure("last"));
    });

    gateway.admin().post("/jobs/j/retry", Value::Null);
    pull(None);
    worker.ok("ACK", [("id", "j".into())]);
    assert_eq!(*worker.reply(&tcp_wait).get("completed"), true.into());
}
