//! While a sync is stalled, no reply reports what a crash would undo, and monitoring still answers.

use std::fs;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use harness::bunqueue::{Bunqueue, Value, map};
use harness::peers::a2a::{Agent, Client};
use harness::{Gateway, Options, wait_until};
use serde_json::json;

/// Starts a server whose syncs stall while the returned file exists.
fn start() -> (Gateway, tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let switch = dir.path().join("switch");
    let faults = format!("block-sync-while={}", switch.display());
    let options = Options::default().config("listeners.amqp-http.addr = '127.0.0.1:0'\n");
    (Gateway::start_with(options.env("FRAMEGATE_FAULTS", &faults)), dir, switch)
}

fn is_silent(socket: &TcpStream) -> bool {
    let timeout = socket.read_timeout().expect("a timeout");
    socket.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
    let result = socket.peek(&mut [0]);
    socket.set_read_timeout(timeout).expect("a timeout");
    result.is_err_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut))
}

#[test]
fn a_job_result_is_reported_only_after_its_sync() {
    let (gateway, _dir, switch) = start();
    let connect = || Bunqueue::connect(&gateway.address("bunqueue"));
    let mut worker = connect();
    worker.ok("PUSH", [("queue", "work".into()), ("data", map([("n", 1.into())]))]);
    let id = worker.ok("PULL", [("queue", "work".into())]).get("job").get("id").clone();

    fs::write(&switch, "").expect("enable fault");
    worker.send("ACK", map([("id", id.clone()), ("result", "done".into())]));
    wait_until("the completion", || {
        (gateway.metric("framegate_messages_removed_total{reason=\"moved\"}") > 0.0).then_some(())
    });
    let cases: [(&str, &str, Value); 3] = [
        ("WaitJob", "result", "done".into()),
        ("GetResult", "result", "done".into()),
        ("GetState", "state", "completed".into()),
    ];
    let readers = cases.map(|(command, field, expected)| {
        let mut reader = connect();
        reader.send(command, map([("id", id.clone())]));
        assert!(is_silent(reader.socket()), "{command} answered before the sync");
        (reader, field, expected)
    });

    fs::remove_file(&switch).expect("disable fault");
    for (mut reader, field, expected) in readers {
        assert_eq!(*reader.next_reply().get(field), expected);
    }
}

#[test]
fn the_admin_api_waits_for_the_sync_except_for_monitoring() {
    let (gateway, _dir, switch) = start();
    let admin = &gateway.admin();
    admin.post("/queues", json!({"name": "old"}));
    admin.post("/queues", json!({"name": "source"}));
    admin.post("/routes", json!({"from": "queue:source", "to": "topic:t"}));

    fs::write(&switch, "").expect("enable fault");
    let queues = || admin.get("/overview")["totals"]["queues"].as_u64();
    let before = queues();
    std::thread::scope(|scope| {
        scope.spawn(|| admin.delete("/queues/old"));
        wait_until("the deletion", || (queues() < before).then_some(()));
        let paths =
            ["/queues", "/queues/old", "/topics", "/policies", "/policies/p", "/schemas", "/sessions"];
        let reads = paths.map(|path| (path, scope.spawn(move || admin.fetch(path).status)));
        for path in ["/problems", "/alarms", "/routes"] {
            admin.get(path);
        }
        gateway.rabbitmq().get("/aliveness-test/%2F");
        assert!(gateway.metric("framegate_storage_blocks_in_flight") > 0.0);
        let early: Vec<_> =
            reads.iter().filter(|(_, read)| read.is_finished()).map(|(path, _)| path).collect();
        fs::remove_file(&switch).expect("disable fault");
        assert!(early.is_empty(), "{early:?} answered before the sync");
    });
}

#[test]
fn a2a_tasks_are_listed_only_after_the_sync() {
    let (gateway, _dir, switch) = start();
    let _agent = Agent::attach(&gateway, "a");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let admin = gateway.admin();
    assert_eq!(client.call("ListTasks", &json!({}))["tasks"], json!([]));

    fs::write(&switch, "").expect("enable fault");
    std::thread::scope(|scope| {
        scope.spawn(move || admin.post("/queues", json!({"name": "unsynced"})));
        wait_until("the write", || {
            (gateway.metric("framegate_storage_blocks_in_flight") > 0.0).then_some(())
        });
        let list = scope.spawn(move || client.call("ListTasks", &json!({})));
        let idle = TcpStream::connect(gateway.address("http")).expect("a connection");
        let is_held = is_silent(&idle) && !list.is_finished();
        fs::remove_file(&switch).expect("disable fault");
        assert!(is_held, "ListTasks answered before the sync");
    });
}
