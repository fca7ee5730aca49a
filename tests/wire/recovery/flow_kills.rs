//! Kills the server while flows are created and processed. Each flow must be stored atomically, and each
//! parent must see the results of all its children. A flow is a parent job with the child jobs it depends on.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::bunqueue::{Bunqueue, Value, map};
use harness::{Gateway, wait_until};

const ROUNDS: usize = 6;
const QUEUE: &str = "flows";

/// Builds a parent with two children, one of which is removed on completion.
fn flow(id: &str) -> Value {
    let children = [format!("{id}-a"), format!("{id}-b")];
    let child = |index: usize| {
        let data = map([("__parentId", id.into()), ("__parentQueue", QUEUE.into())]);
        let options = [
            ("name", "child".into()),
            ("data", data),
            ("parentId", id.into()),
            ("maxAttempts", 1000.into()),
            ("removeOnComplete", (index == 0).into()),
        ];
        map([("id", children[index].as_str().into()), ("queue", QUEUE.into()), ("input", map(options))])
    };
    let ids: Value = children.iter().map(|id| Value::from(id.as_str())).collect::<Vec<_>>().into();
    let options = [
        ("name", "parent".into()),
        ("data", map([("__childrenIds", ids.clone())])),
        ("dependsOn", ids.clone()),
        ("childrenIds", ids),
        ("maxAttempts", 1000.into()),
    ];
    vec![child(0), map([("id", id.into()), ("queue", QUEUE.into()), ("input", map(options))]), child(1)]
        .into()
}

/// Pushes flows until the server dies. Returns the confirmed ids and the one unconfirmed id.
fn produce(address: &str, round: usize, pushed: &AtomicUsize) -> (Vec<String>, String) {
    let mut client = Bunqueue::connect(address);
    let mut confirmed = Vec::new();
    for number in 0.. {
        let id = format!("f{round}-{number}");
        match client.try_call("PUSHF", map([("jobs", flow(&id))])) {
            Ok(reply) => assert_eq!(*reply.get("ok"), true.into(), "{reply:?}"),
            Err(_) => return (confirmed, id),
        }
        confirmed.push(id);
        pushed.fetch_add(1, Ordering::SeqCst);
    }
    unreachable!("the range is unbounded")
}

/// Processes jobs until the server dies or, with `until_idle`, the queue is empty.
fn work(address: &str, until_idle: bool) -> std::io::Result<()> {
    let mut client = Bunqueue::try_connect(address)?;
    loop {
        let request =
            [("queue", QUEUE.into()), ("owner", "w".into()), ("lockTtl", 300.into()), ("timeout", 50.into())];
        let pulled = client.try_call("PULL", map(request))?;
        let job = pulled.get("job");
        let token = pulled.get("token").clone();
        if *job == Value::Nil {
            let counts = client.try_call("GetJobCounts", map([("queue", QUEUE.into())]))?;
            let remaining = ["waiting", "active", "delayed", "waiting-children"]
                .map(|state| counts.get("counts").get(state).number());
            if until_idle && remaining == [0.0; 4] {
                return Ok(());
            }
            continue;
        }
        let id = job.get("id").text().to_owned();
        if job.get("name").text() == "parent" {
            let reply = client.try_call("GetChildrenValues", map([("id", id.as_str().into())]))?;
            let values = reply.get("data").get("values").clone();
            for child in ["a", "b"] {
                let child_id = format!("{id}-{child}");
                assert_eq!(values.get(&format!("{QUEUE}:{child_id}")).text(), child_id, "{values:?}");
            }
        }
        client.try_call(
            "ACK",
            map([("id", id.as_str().into()), ("token", token), ("result", id.as_str().into())]),
        )?;
    }
}

#[test]
fn flows_are_atomic_across_server_kills() {
    let mut gateway = Gateway::start();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    client.ok("SetStallConfig", [("queue", QUEUE.into()), ("config", map([("maxStalls", 1000.into())]))]);
    let mut confirmed = Vec::new();
    let mut unconfirmed = Vec::new();
    for round in 0..ROUNDS {
        let address = gateway.address("bunqueue");
        let pushed = Arc::new(AtomicUsize::new(0));
        let producer = {
            let address = address.clone();
            let pushed = Arc::clone(&pushed);
            std::thread::spawn(move || produce(&address, round, &pushed))
        };
        let worker = std::thread::spawn(move || work(&address, false));
        wait_until("some flows", || (pushed.load(Ordering::SeqCst) >= 5 + round * 7).then_some(()));
        gateway = gateway.kill_and_restart();
        let (done, last) = producer.join().expect("the producer panicked");
        confirmed.extend(done);
        unconfirmed.push(last);
        assert!(
            worker.join().expect("the worker panicked").is_err(),
            "the kill should disconnect the worker"
        );
    }
    work(&gateway.address("bunqueue"), true).expect("the server should stay up");
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let mut state = |id: &str| client.ok("GetState", [("id", id.into())]).get("state").text().to_owned();
    for id in &confirmed {
        assert_eq!([state(id), state(&format!("{id}-b"))], ["completed", "completed"], "{id}");
    }
    for id in &unconfirmed {
        let states = [state(id), state(&format!("{id}-b"))];
        assert!(states == ["completed", "completed"] || states == ["unknown", "unknown"], "{id}: {states:?}");
    }
}
