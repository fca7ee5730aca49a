//! A move neither loses nor duplicates a message when the server is killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use harness::amqp_spec::*;
use harness::peers::amqp::Amqp;
use harness::{Gateway, http, wait_until};
use serde_json::json;

use super::with_confirms;

/// Enough for several slices per move.
const MESSAGES: u64 = 1500;
const KILLS: u64 = 6;
const QUEUES: [&str; 2] = ["a", "b"];

/// Moves all messages back and forth until `stop` is set.
fn shuttle(address: &str, stop: &AtomicBool) {
    for [source, target] in
        [["a", "b"], ["b", "a"]].into_iter().cycle().take_while(|_| !stop.load(Ordering::SeqCst))
    {
        let route = format!("POST /queues/{source}/move");
        let Ok(response) = http::Client::new(address).admin().try_send(&route, &json!({"target": target}))
        else {
            return;
        };
        assert_eq!(response.status, 200, "{}", response.text());
    }
}

fn ready(gateway: &Gateway, queue: &str) -> u64 {
    gateway.metric(&format!("framegate_queue_messages_ready{{vhost=\"/\",queue=\"{queue}\"}}")) as u64
}

#[test]
fn move_loses_and_duplicates_nothing_when_the_server_is_killed() {
    let mut gateway = Gateway::start();
    let mut client = with_confirms(Amqp::connect(&gateway.address("amqp")));
    QUEUES.into_iter().for_each(|queue| client.declare(queue));
    for number in 0..MESSAGES {
        client.publish(1, "", "a", 0, PERSISTENT, &number.to_be_bytes());
    }
    while client.expect_method(BASIC_ACK).longlong_at(0) < MESSAGES {}

    for round in 0..KILLS {
        let address = gateway.address("http");
        let stop = Arc::new(AtomicBool::new(false));
        let mover = thread::spawn({
            let stop = Arc::clone(&stop);
            move || shuttle(&address, &stop)
        });
        // A moved message counts as acknowledged.
        let has_progressed = || gateway.metric("framegate_acked_total") as u64 > round * 350;
        wait_until("messages to move", || (has_progressed() || mover.is_finished()).then_some(()));
        assert!(!mover.is_finished(), "the moves ended before the kill");
        // The kill interrupts the current move. No further request goes to the port that it frees.
        stop.store(true, Ordering::SeqCst);
        gateway.kill();
        mover.join().expect("a move failed");
        gateway = gateway.kill_and_restart();
        assert_eq!(ready(&gateway, "a") + ready(&gateway, "b"), MESSAGES, "after kill {round}");
    }

    let mut bodies = Vec::new();
    for queue in QUEUES {
        let count = ready(&gateway, queue);
        let mut client = Amqp::connect(&gateway.address("amqp"));
        client.consume(queue, "c", NO_ACK);
        bodies.extend((0..count).map(|_| client.delivery().2.body));
    }
    bodies.sort_unstable();
    assert!(bodies.into_iter().eq((0..MESSAGES).map(|number| number.to_be_bytes().to_vec())));
}
