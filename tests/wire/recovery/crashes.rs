//! Crash recovery, checked against the client's own records: no confirmed message is lost, and no unsent
//! message appears.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::{Gateway, Options, http, wait_until};
use serde_json::json;

/// The highest sequence numbers that the client has sent and seen confirmed.
#[derive(Default)]
struct Progress {
    sent: u64,
    confirmed: u64,
}

/// Pipelines numbered publishes until the connection breaks. Confirms arrive in order.
fn publish_until_broken(address: &str, progress: &Mutex<Progress>, confirmed: &AtomicU64, stop: &AtomicBool) {
    let mut client = MessageX::connect(address);
    let mut pending = std::collections::VecDeque::new();
    while !stop.load(Ordering::Relaxed) {
        while pending.len() < 32 {
            let n = {
                let mut progress = progress.lock().expect("lock");
                progress.sent += 1;
                progress.sent
            };
            match client.try_send("PUBLISH", json!({"routingKey": "numbers", "body": n, "persistent": true}))
            {
                Ok(id) => pending.push_back((id, n)),
                Err(_) => return,
            }
        }
        let (id, n) = pending.pop_front().expect("pending publish");
        match client.try_response(&id) {
            Ok(Ok(_)) => {
                let mut progress = progress.lock().expect("lock");
                progress.confirmed = n;
                confirmed.fetch_add(1, Ordering::Relaxed);
            }
            _ => return,
        }
    }
}

/// Drains the queue and checks it against `progress`. Returns the number of messages.
fn check_recovered(gateway: &Gateway, progress: &Progress, from: u64) -> Result<u64, String> {
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let mut seen: Vec<u64> = Vec::new();
    while let Some(message) = client.get("numbers") {
        seen.push(message["body"].as_u64().expect("a number"));
    }
    if !seen.is_sorted_by(|a, b| a < b) {
        return Err(format!("messages are out of order: {seen:?}"));
    }
    if let Some(unexpected) = seen.iter().find(|n| **n > progress.sent || **n <= from) {
        return Err(format!("message {unexpected} was never sent since {from} (sent {})", progress.sent));
    }
    let missing = (from + 1..=progress.confirmed).find(|n| !seen.contains(n));
    match missing {
        Some(n) => Err(format!("confirmed message {n} is lost (confirmed up to {})", progress.confirmed)),
        None => Ok(seen.len() as u64),
    }
}

/// Waits until no confirm has arrived for a second. When a sync stalls, the confirms of its group may have
/// arrived already, or still be on their way. A kill that overtakes them loses no confirmed message.
fn wait_until_confirms_stop(confirmed: &AtomicU64) {
    let mut seen = 0;
    let mut seen_at = Instant::now();
    wait_until("the last confirm", || {
        let count = confirmed.load(Ordering::Relaxed);
        if count != seen {
            seen = count;
            seen_at = Instant::now();
        }
        (seen_at.elapsed() >= Duration::from_secs(1)).then_some(())
    });
}

/// Repeatedly kills the server under load. If `fault_file` is set, that file stalls syncs, and each kill
/// waits for such a stall.
fn kill_rounds(rounds: u32, options: &Options, fault_file: Option<&Path>) -> Result<u64, String> {
    let mut gateway = Gateway::start_with(options.clone());
    MessageX::connect(&gateway.address("messagex")).declare("numbers");
    let progress = Arc::new(Mutex::new(Progress::default()));
    let mut total = 0;
    for _ in 0..rounds {
        let from = progress.lock().expect("lock").sent;
        progress.lock().expect("lock").confirmed = from;
        let confirmed = Arc::new(AtomicU64::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let address = gateway.address("messagex");
        let publisher = {
            let progress = Arc::clone(&progress);
            let confirmed = Arc::clone(&confirmed);
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || publish_until_broken(&address, &progress, &confirmed, &stop))
        };
        wait_until("100 confirms", || (confirmed.load(Ordering::Relaxed) >= 100).then_some(()));
        if let Some(fault_file) = fault_file {
            std::fs::write(fault_file, "").expect("enable fault");
            wait_until("a stalled sync", || fault_file.metadata().ok().filter(|file| file.len() > 0));
            wait_until_confirms_stop(&confirmed);
        }
        gateway.kill();
        let _ = fault_file.map(std::fs::remove_file);
        stop.store(true, Ordering::Relaxed);
        publisher.join().expect("publisher thread panicked");
        gateway = gateway.kill_and_restart();
        let progress = progress.lock().expect("lock");
        assert!(progress.sent > progress.confirmed, "the kill must interrupt a publish");
        total += check_recovered(&gateway, &progress, from)?;
    }
    Ok(total)
}

#[test]
fn fifty_kills_neither_lose_nor_fabricate_messages() {
    let rounds = std::env::var("KILL_ROUNDS").ok().and_then(|n| n.parse().ok()).unwrap_or(50);
    let total = kill_rounds(rounds, &Options::default(), None).expect("no loss");
    println!("kill rounds: {rounds}, messages checked: {total}");
}

#[test]
fn kill_test_detects_confirms_before_the_sync() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let fault_file = dir.path().join("blocked");
    let faults = format!("confirm-before-sync,hold-unsynced,block-sync-while={}", fault_file.display());
    let result = kill_rounds(10, &Options::default().env("FRAMEGATE_FAULTS", &faults), Some(&fault_file));
    assert!(result.is_err(), "the injected fault must cause a reported loss");
    println!("control: {}", result.expect_err("a loss"));
}

#[test]
fn only_unacked_messages_are_recovered() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    for n in 0..10 {
        client.publish("q", &json!(n));
    }
    client.consume("q", 10);
    for n in 0..10 {
        let delivery = client.delivery();
        if n % 2 == 0 {
            client.ack(&delivery);
        }
    }
    // A confirmed publish makes the earlier acks durable.
    client.publish("q", &json!(10));
    let gateway = gateway.kill_and_restart();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let mut recovered = Vec::new();
    while let Some(message) = client.get("q") {
        recovered.push((message["body"].as_i64().expect("a number"), message["redelivered"] == true));
    }
    assert_eq!(recovered.iter().map(|(body, _)| *body).collect::<Vec<_>>(), [1, 3, 5, 7, 9, 10]);
}

#[test]
fn only_durable_queues_and_persistent_messages_are_recovered() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("durable");
    client.ok("QUEUE_DECLARE", json!({"name": "volatile", "durable": false}));
    client.ok("PUBLISH", json!({"routingKey": "durable", "body": "transient", "persistent": false}));
    client.publish("durable", &json!("persistent"));
    client.publish("volatile", &json!("persistent"));
    let gateway = gateway.kill_and_restart();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    assert_eq!(client.fails("QUEUE_GET", json!({"name": "volatile"})), "QUEUE_NOT_FOUND");
    assert_eq!(client.get("durable").expect("recovered message")["body"], "persistent");
    assert!(client.get("durable").is_none());
}

#[test]
fn cursor_resumes_after_a_restart_and_reports_loss_on_another_store() {
    let gateway = Gateway::start();
    for n in 0..5 {
        let event =
            json!({"specversion": "1.0", "id": format!("e{n}"), "source": "/t", "type": "t", "data": n});
        gateway.http().publish("t", &event);
    }
    let mut sse = Sse::open(&gateway.address("http"), "topic=t&lastEventId=earliest", &[]);
    let cursor = (0..3).map(|_| sse.next_event().id).last().expect("third event");
    let gateway = gateway.kill_and_restart();
    let mut sse = Sse::open(&gateway.address("http"), "topic=t", &[("Last-Event-ID", &cursor)]);
    assert_eq!(sse.header("x-framegate-resume"), Some("exact"));
    let event = sse.try_next().expect("connection should be open").expect("event");
    assert_eq!(event.json()["data"], 3, "no loss notice comes first: {event:?}");

    let other = Gateway::start();
    let event = json!({"specversion": "1.0", "id": "n", "source": "/t", "type": "t", "data": "new"});
    other.http().publish("t", &event);
    let mut sse = Sse::open(&other.address("http"), "topic=t", &[("Last-Event-ID", &cursor)]);
    let notice = sse.try_next().expect("connection should be open").expect("event");
    assert_eq!(notice.name, "framegate");
    assert_eq!((&notice.json()["lost"], &notice.json()["requested"]), (&json!(true), &json!(cursor)));
    assert_eq!(sse.next_event().json()["data"], "new");
}

#[test]
fn cursors_and_ids_are_not_reused_after_losing_unsynced_data() {
    let options = Options::default().env("FRAMEGATE_FAULTS", "hold-unsynced");
    let mut gateway = Gateway::start_with(options);
    let mut seen: BTreeMap<String, (String, u64)> = BTreeMap::new();
    let mut ids = std::collections::BTreeSet::new();
    for round in 0..5_u64 {
        let address = gateway.address("http");
        let mut sse = Sse::open(&address, "topic=t", &[]);
        let publisher = {
            let address = address.clone();
            std::thread::spawn(move || {
                for n in 0..10_000_u64 {
                    let headers = [("Content-Type", "text/plain")];
                    let body = format!("{round}-{n}");
                    if http::try_request(&address, "POST", "/v1/topics/t/events", &headers, body.as_bytes())
                        .is_err()
                    {
                        return;
                    }
                }
            })
        };
        for _ in 0..30 {
            let event = sse.next_event();
            let value = event.json();
            let data = value["data"].as_str().expect("a string").to_owned();
            let previous = seen.insert(event.id.clone(), (data.clone(), round));
            assert!(previous.is_none(), "cursor {} referred to {previous:?} and now to {data}", event.id);
            assert!(
                ids.insert(value["id"].as_str().expect("id").to_owned()),
                "generated id repeats: {value}"
            );
        }
        gateway.kill();
        publisher.join().expect("publisher thread panicked");
        gateway = gateway.kill_and_restart();
        let mut replay = Sse::open(&gateway.address("http"), "topic=t&lastEventId=earliest", &[]);
        let mut expected: BTreeMap<_, _> = seen.iter().filter(|(_, (_, r))| *r == round).collect();
        while !expected.is_empty() {
            let event = replay.next_event();
            if let Some((data, _)) = expected.remove(&event.id) {
                assert_eq!(event.json()["data"], *data, "a delivered event changed");
            }
        }
    }
}
