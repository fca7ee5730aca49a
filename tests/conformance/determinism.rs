//! F7: replaying the same log on different stores yields the same state.

use std::sync::Arc;

use framegate_broker::{
    Answer, BindTarget, BindingSpec, Broker, ConsumerId, Define, ExchangeKind, ExchangeSpec, Outcome,
    Publish, Query, QueueProperties, Request,
};
use framegate_storage::{Pos, ShardId, ShardStore, StoredBlock};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::fixture::{self, Fixture};
use crate::queues::{counts, deliveries};
use crate::replica::Replica;
use crate::support::{Client, frame, name};
use crate::topics;

const SHARD: ShardId = ShardId(0);
const QUEUES: [&str; 3] = ["one", "two", "dead"];
const TOPICS: [&str; 2] = ["t.one", "t.two"];

pub(crate) async fn f7_same_log_same_state(fixture: &mut Fixture) -> String {
    let broker = fixture.fresh().await;
    run_workload(&broker, 7).await;
    let broker = fixture.crash().await;
    run_workload(&broker, 8).await;
    drop(broker);
    fixture.kill().await;
    // The copy may or may not include this start's own record, which has no observable effect.
    let broker = fixture.reopen();
    let log = read_log(fixture.store());
    let original = observable_state(&broker).await;
    for copy in 0..2 {
        let store = Arc::new(Replica::new(fixture.store().caps(), &log));
        let replica = fixture::start(store, fixture.limits.clone());
        let replayed = observable_state(&replica).await;
        replica.stop().await.expect("stop failed");
        assert_eq!(replayed.len(), original.len(), "copy {copy}");
        for (line, expected) in replayed.iter().zip(&original) {
            assert_eq!(line, expected, "copy {copy}");
        }
    }
    format!("{} blocks, {} items compared, original and two copies", log.len(), original.len())
}

/// Writes definitions, publishes and each kind of settlement to the log.
async fn run_workload(broker: &Broker, seed: u64) {
    let mut client = Client::new(broker);
    let mut rng = StdRng::seed_from_u64(seed);
    let dead = QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name("dead")),
        ..QueueProperties::default()
    };
    client.declare_with("one", dead.clone()).await;
    client.declare_with("two", dead).await;
    client.declare("dead").await;
    client.declare(&format!("gone-{seed}")).await;
    let exchange = ExchangeSpec {
        name: name("events"),
        kind: ExchangeKind::Topic,
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    };
    client.call(Request::Define(Define::Exchange(exchange))).await.expect("declare failed");
    for (queue, key) in [("one", "#"), ("two", "*.two")] {
        let target = BindTarget::Queue(name(queue));
        let binding = BindingSpec { exchange: name("events"), target, key: name(key), arguments: Vec::new() };
        client.call(Request::Define(Define::Bind(binding))).await.expect("bind failed");
    }
    for n in 0..60 {
        let key = ["a.one", "a.two"][rng.random_range(0..2_usize)];
        let answer = Answer::Reply;
        let body = frame(&format!("{seed} {n} {}", "x".repeat(rng.random_range(0..300_usize))));
        let publish = Publish { persistent: true, answer, ..Publish::new(name("events"), name(key), body) };
        client.call(Request::Publish(publish)).await.expect("publish failed");
        topics::publish_event(&mut client, TOPICS[rng.random_range(0..2_usize)], &format!("{seed} {n}"))
            .await;
    }
    for (id, queue) in [(1, "one"), (2, "two")] {
        client.consume(id, queue, Some(10)).await;
        let leased = deliveries(&mut client, 10).await;
        client.call(Request::Cancel(ConsumerId(id))).await.expect("cancel failed");
        for (n, delivery) in leased.iter().enumerate() {
            let outcome = match n % 4 {
                0 => Outcome::Ack,
                1 => Outcome::Requeue { delay_ms: 0 },
                2 => Outcome::Reject,
                _ => continue,
            };
            client.settle(&[delivery], outcome).await.expect("settle failed");
        }
    }
    let delete = Define::DeleteQueue { name: name(&format!("gone-{seed}")), if_unused: true, if_empty: true };
    client.call(Request::Define(delete)).await.expect("delete failed");
    client.put("dead", "the last").await;
}

/// Describes the observable state, one item per line.
async fn observable_state(broker: &Broker) -> Vec<String> {
    let mut client = Client::new(broker);
    let mut lines = Vec::new();
    let bindings = Query::Bindings { exchange: None, queue: None };
    for query in [Query::Queues, Query::Exchanges, bindings, Query::Topics] {
        lines.push(format!("{:?}", client.call(Request::Query(query)).await.expect("query")));
    }
    for (id, queue) in (1..).zip(QUEUES) {
        let (ready, unacked) = counts(&mut client, queue).await;
        assert_eq!(unacked, 0, "nothing is leased after a start");
        client.consume(id, queue, None).await;
        for delivery in deliveries(&mut client, ready as usize).await {
            let attempt = delivery.attempt;
            let redelivered = delivery.redelivered;
            let seq = delivery.position;
            let envelope = delivery.envelope;
            let frame = delivery.frame.as_bytes().to_vec();
            lines.push(format!("{queue} {seq:?} {attempt} {redelivered} {envelope:?} {frame:?}"));
        }
    }
    for topic in TOPICS {
        let info = topics::topic(&mut client, topic).await;
        let events = topics::replay(broker, topic, (info.next.0 - info.first.0) as usize).await;
        // Strip the cursor's generation, which differs between stores.
        let position = |cursor: &str| cursor.split_once('.').map(|(_, position)| position.to_owned());
        lines.extend(events.into_iter().map(|event| {
            format!("{topic} {} {:?} {} {}", event.offset, position(&event.cursor), event.time_ms, event.text)
        }));
    }
    lines
}

fn read_log(store: &dyn ShardStore) -> Vec<StoredBlock> {
    let mut log = Vec::new();
    let mut from = Pos(0);
    loop {
        let blocks = store.read(SHARD, from, 1 << 20).expect("the log is read");
        let Some(last) = blocks.last() else { return log };
        from = store.next_pos(SHARD, last.pos).expect("the next position");
        log.extend(blocks);
    }
}
