//! Integers of up to 64 bits stay exact wherever a payload is converted, and JSON from plain `curl -d` is JSON.

use harness::Gateway;
use harness::bunqueue::{Bunqueue, Value as Packed};
use harness::messagex::MessageX;
use harness::websocket::Ws;
use serde_json::{Value, json};

const FORM: (&str, &str) = ("Content-Type", "application/x-www-form-urlencoded");

/// No float represents any of these.
fn integers() -> Value {
    json!([(1_u64 << 53) + 1, 1_234_567_890_123_456_789_u64, i64::MIN + 1, i64::MAX])
}

fn packed_integers() -> Packed {
    let integers: Vec<i64> = serde_json::from_value(integers()).expect("integers");
    Packed::List(integers.into_iter().map(|integer| Packed::Big(integer.into())).collect())
}

fn call_job_websocket(gateway: &Gateway, mut command: Value) -> Value {
    let mut socket = Ws::try_open(&gateway.address("bunqueue-http"), "/ws", "").expect("a socket");
    command["reqId"] = "r".into();
    socket.send_text(&command.to_string());
    std::iter::repeat_with(|| socket.message()).find(|message| message["reqId"] == "r").expect("a reply")
}

#[test]
fn job_data_is_exact_from_every_producer_to_every_consumer() {
    let gateway = Gateway::start();
    let jobs = gateway.http_on("bunqueue-http");
    let tcp = || Bunqueue::connect(&gateway.address("bunqueue"));
    let raw_tcp = [MessageX::connect, MessageX::connect_with_lines].map(|connect| {
        let address = gateway.address("messagex");
        move || connect(&address)
    });
    gateway.admin().post("/routes", json!({"from": "topic:t", "to": "jobs:q"}));
    let curl = || gateway.http().headers(&[FORM]).publish_bytes("t", integers().to_string().as_bytes());
    let producers: [&dyn Fn(); 7] = [
        &|| assert_eq!(curl().status, 202),
        &|| assert_eq!(gateway.http().publish_json("t", &integers()).status, 202),
        &|| drop(jobs.post("/queues/q/jobs", json!({"data": integers()}))),
        &|| drop(call_job_websocket(&gateway, json!({"cmd": "PUSH", "queue": "q", "data": integers()}))),
        &|| drop(tcp().ok("PUSH", [("queue", "q".into()), ("data", packed_integers())])),
        &|| drop(raw_tcp[0]().publish("q", &integers())),
        &|| drop(raw_tcp[1]().publish("q", &integers())),
    ];
    for (index, produce) in producers.into_iter().enumerate() {
        let next = || {
            produce();
            gateway.admin().wait_for_ready("q", 1);
        };
        next();
        assert_eq!(jobs.get("/queues/q/jobs")["job"]["data"], integers(), "{index}");
        next();
        let mut worker = tcp();
        let job = worker.ok("PULL", [("queue", "q".into())]).get("job").clone();
        assert_eq!(*job.get("data"), packed_integers(), "{index}");
        worker.ok("ACK", [("id", job.get("id").clone())]);
        next();
        assert_eq!(gateway.http().get("/v1/queues/q/events?ack=auto")[0]["data"], integers(), "{index}");
        for connect in &raw_tcp {
            next();
            let reply = connect().ok("GET", json!({"queueName": "q", "autoAck": true}));
            assert_eq!(reply["message"]["body"], integers(), "{index}");
        }
    }
}

#[test]
fn results_updates_and_job_events_are_exact() {
    let gateway = Gateway::start();
    let jobs = gateway.http_on("bunqueue-http");
    let data = json!([integers(), u64::MAX]);
    let mut events = Ws::try_open(&gateway.address("bunqueue-http"), "/ws", "").expect("a socket");
    jobs.post("/queues/q/jobs", json!({"data": 1, "jobId": "j"}));
    jobs.put("/jobs/j/data", json!({"data": data}));
    assert_eq!(jobs.get("/queues/q/jobs")["job"]["data"], data);
    jobs.post("/jobs/j/ack", json!({"result": data}));
    assert_eq!(jobs.post("/jobs/j/wait", json!({}))["result"], data);
    let job = gateway.admin().get("/jobs/j");
    assert_eq!([&job["data"]["json"], &job["result"]["json"]], [&data, &data]);
    let completed =
        std::iter::repeat_with(|| events.message()).find(|event| event["eventType"] == "completed");
    assert_eq!(completed.unwrap()["data"], data);
}

#[test]
fn the_admin_api_shows_the_result_of_a_job_with_json_data() {
    let gateway = Gateway::start();
    let jobs = gateway.http_on("bunqueue-http");
    // In MessagePack, 49 is the byte of the digit 1.
    for result in [json!(49), integers()] {
        let job = gateway.admin().post("/job-queues/q/jobs", json!({"data": 1}));
        let id = job["id"].as_str().expect("an id");
        assert_eq!(jobs.get("/queues/q/jobs")["job"]["id"], id);
        jobs.post(&format!("/jobs/{id}/ack"), json!({"result": result}));
        assert_eq!(gateway.admin().get(&format!("/jobs/{id}"))["result"]["json"], result);
    }
}
