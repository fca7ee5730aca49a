//! Consumers that a stop or a handover interrupts, and checks that it has cost them no message.

use std::io::Write as _;
use std::time::Duration;

use serde_json::json;

use crate::amqp_spec::{AUTO_DELETE, BASIC_DELIVER, DURABLE, FRAME_END, FRAME_HEARTBEAT, NO_ACK, PERSISTENT};
use crate::amqp_spec::{QUEUE_BIND, QUEUE_BIND_OK, QUEUE_DECLARE_OK};
use crate::peers::amqp::{Amqp, Field, args};
use crate::peers::stomp::Stomp;
use crate::sse::Sse;
use crate::{Gateway, http};

/// The events of the backlog, which is larger than the buffers of a client's socket.
const EVENTS: usize = 200;
const EVENT_BYTES: usize = 60_000;
/// How long the readers are busy, which is longer than a stop waits for a stalled subscriber.
const PAUSE: Duration = Duration::from_secs(3);
/// The sources of the readers, as queries of `/v1/sse`.
const SOURCES: [&str; 4] = [
    "queue=sse&ack=auto",
    "topic=t&group=g&from=earliest&ack=auto",
    "queue=amqp&ack=auto",
    "queue=stomp&ack=auto",
];

/// Consumers with automatic acks that are behind.
pub struct SlowReaders {
    streams: [Sse; 2],
    amqp: Amqp,
    stomp: Stomp,
}

/// The number of events that each of the [`SlowReaders`] has read.
pub struct Received(Vec<usize>);

impl SlowReaders {
    /// Connects to `gateway`, which needs a STOMP listener, and publishes a backlog through `owner` without reading it.
    #[must_use]
    pub fn start(gateway: &Gateway, owner: &Gateway) -> Self {
        let mut amqp = Amqp::connect(&gateway.address("amqp"));
        let mut stomp = Stomp::connect(gateway);
        for queue in ["sse", "amqp", "stomp"] {
            amqp.declare(queue);
            let binding = args().short(0).text(queue).text("amq.topic").text("t").octet(0).table(&[]);
            amqp.send_method(1, QUEUE_BIND, binding);
            amqp.expect_method(QUEUE_BIND_OK);
        }
        amqp.consume("amqp", "c", NO_ACK);
        stomp.call("SUBSCRIBE", &[("id", "s"), ("destination", "/amq/queue/stomp")], b"");
        let streams = [SOURCES[0], SOURCES[1]].map(|query| Sse::open(&gateway.address("http"), query, &[]));
        assert!(streams.iter().all(|stream| stream.status == 200));
        let data = "x".repeat(EVENT_BYTES);
        for n in 0..EVENTS {
            let event =
                json!({"specversion": "1.0", "id": n.to_string(), "source": "/t", "type": "t", "data": data});
            assert_eq!(http::publish(&owner.address("http"), "t", &event).status, 202);
        }
        Self { streams, amqp, stomp }
    }

    /// Pauses, and then reads until the server closes the connections.
    #[must_use]
    pub fn finish(self) -> Received {
        let Self { streams, mut amqp, mut stomp } = self;
        pause();
        let mut counts = Vec::from(streams.map(count_events));
        let mut deliveries = 0;
        let last = loop {
            // A socket that was closed too early answers with a reset.
            let _ = amqp.socket().write_all(&[FRAME_HEARTBEAT, 0, 0, 0, 0, 0, 0, FRAME_END]);
            let method = amqp.method();
            if method.id != BASIC_DELIVER {
                break method.summary();
            }
            amqp.content();
            deliveries += 1;
        };
        assert!(last.starts_with("connection 320"), "{last}");
        counts.push(deliveries);
        counts.push(
            std::iter::repeat_with(|| stomp.receive())
                .take_while(|packet| packet.command == "MESSAGE")
                .count(),
        );
        Received(counts)
    }

    /// Reads only the event streams, until they end or break.
    #[must_use]
    pub fn finish_streams(self) -> Received {
        Received(self.streams.map(count_events).into())
    }
}

#[expect(clippy::disallowed_methods, reason = "simulates a reader that is busy")]
fn pause() {
    std::thread::sleep(PAUSE);
}

fn count_events(mut stream: Sse) -> usize {
    let events = std::iter::from_fn(|| stream.try_next().ok().flatten());
    events.filter(|event| event.name != "framegate").count()
}

fn first_event(gateway: &Gateway, query: &str) -> Option<usize> {
    // An event of its own makes sure that the stream is not empty.
    let last = json!({"specversion": "1.0", "id": EVENTS.to_string(), "source": "/t", "type": "t"});
    assert_eq!(http::publish(&gateway.address("http"), "t", &last).status, 202);
    Sse::open(&gateway.address("http"), query, &[]).next_event().json()["id"].as_str()?.parse().ok()
}

impl Received {
    /// Checks that every event that a reader did not get is still stored.
    pub fn assert_rest_is_on(&self, gateway: &Gateway) {
        for (query, received) in SOURCES.iter().zip(&self.0) {
            let next = first_event(gateway, query).expect("a numeric id");
            assert!(next <= *received, "{query}: read {received} events, but the next one is {next}");
        }
    }
}

/// A consumer that holds the only message of a durable auto-delete queue, and that of a queue without retries.
pub struct Holder(Amqp);

const HELD_QUEUES: [&str; 2] = ["auto-delete", "limited"];

impl Holder {
    /// Declares the queues, and waits for both deliveries.
    #[must_use]
    pub fn start(gateway: &Gateway) -> Self {
        let mut client = Amqp::connect(&gateway.address("amqp"));
        let limited = vec![("x-queue-type", Field::Text("quorum")), ("x-delivery-limit", Field::Int(0))];
        let declarations = [(DURABLE | AUTO_DELETE, vec![]), (DURABLE, limited)];
        for (queue, (flags, arguments)) in HELD_QUEUES.into_iter().zip(declarations) {
            client.send_declare(1, queue, flags, &arguments);
            client.expect_method(QUEUE_DECLARE_OK);
            client.consume(queue, queue, 0);
            client.publish(1, "", queue, 0, PERSISTENT, b"held");
            client.delivery();
        }
        Self(client)
    }

    /// Waits until the server closes the connection.
    pub fn finish(mut self) {
        let close = self.0.method().summary();
        assert!(close.starts_with("connection 320"), "{close}");
    }

    /// Checks that both queues have their message.
    pub fn assert_messages_are_on(gateway: &Gateway) {
        let mut client = Amqp::connect(&gateway.address("amqp"));
        for queue in HELD_QUEUES {
            assert_eq!(crate::wait_until(queue, || client.get(queue)).1.body, b"held");
        }
    }
}
