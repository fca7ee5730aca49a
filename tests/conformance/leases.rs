//! Q2 and Q3: leases, prefetch limits and redelivery after a disconnect.

use framegate_broker::{
    BrokerError, Consume, ConsumerId, Credit, Delivery, Lease, Outcome, PoolId, Query, Reply, Request, Seq,
    Settle,
};

use crate::fixture::Fixture;
use crate::queues::{counts, deliveries, texts};
use crate::support::{Client, consumer, seq, text};

/// Asserts that no delivery is pending. The round trip flushes everything that the broker decided earlier.
async fn assert_no_delivery(client: &mut Client, context: &str) {
    client.call(Request::Query(Query::Stats)).await.expect("stats query failed");
    assert_eq!(client.pending(), 0, "{context}");
}

pub(crate) async fn q2_lost_connections(fixture: &mut Fixture) -> String {
    let broker = fixture.fresh().await;
    let mut publisher = Client::new(&broker);
    publisher.declare("q").await;
    let mut dropped = Client::new(&broker);
    let mut client = Client::new(&broker);
    dropped.consume(1, "q", Some(5)).await;
    dropped.consume(2, "q", Some(5)).await;
    client.consume(1, "q", Some(10)).await;
    for n in 0..30 {
        publisher.put("q", &format!("{n:02}")).await;
    }
    let lost_leases = deliveries(&mut dropped, 10).await;
    let surviving_leases = deliveries(&mut client, 10).await;
    assert_eq!(counts(&mut publisher, "q").await, (10, 20));
    let is_first_consumer = |delivery: &&Delivery| delivery.consumer == ConsumerId(1);
    let acked = lost_leases.iter().find(is_first_consumer).expect("a delivery of the first consumer");
    dropped.settle(&[acked], Outcome::Ack).await.expect("ack failed");
    let refill = dropped.delivery().await;
    drop(dropped);
    let mut lost: Vec<String> =
        texts(&lost_leases).into_iter().filter(|t| *t != text(&acked.frame)).collect();
    lost.push(text(&refill.frame));
    lost.sort();
    let returned = lost.len() as u64;
    while counts(&mut publisher, "q").await != (9 + returned, 10) {}
    // The other connection keeps its leases and receives the requeued messages first, in order.
    client.settle(&surviving_leases.iter().collect::<Vec<_>>(), Outcome::Ack).await.expect("ack failed");
    let requeued = deliveries(&mut client, 10).await;
    assert_eq!(texts(&requeued), lost, "the closed connection's messages, in order");
    assert!(
        requeued.iter().all(|delivery| delivery.redelivered && delivery.attempt == 2),
        "marked as redelivered"
    );
    client.settle(&requeued.iter().collect::<Vec<_>>(), Outcome::Ack).await.expect("ack failed");
    let fresh = deliveries(&mut client, 9).await;
    assert!(fresh.iter().all(|delivery| !delivery.redelivered), "first deliveries");
    drop(client);
    drop(publisher);
    let broker = fixture.crash().await;
    let mut publisher = Client::new(&broker);
    publisher.consume(1, "q", None).await;
    let (ready, unacked) = counts(&mut publisher, "q").await;
    let recovered = deliveries(&mut publisher, (ready + unacked) as usize).await;
    assert!(texts(&recovered).is_sorted(), "in order after a kill: {:?}", texts(&recovered));
    assert!(texts(&recovered).ends_with(&texts(&fresh)), "no unacked message is lost");
    String::new()
}

pub(crate) async fn q3_prefetch_and_settling(fixture: &mut Fixture) -> String {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    client.declare("q").await;
    for n in 0..40 {
        client.put("q", &n.to_string()).await;
    }
    check_prefetch(&mut client).await;
    check_pools(&mut client).await;
    check_settlement(&mut client, &mut Client::new(&broker)).await;
    String::new()
}

async fn check_prefetch(client: &mut Client) {
    client.consume(1, "q", Some(4)).await;
    let leased = deliveries(client, 4).await;
    assert_no_delivery(client, "the prefetch is exhausted").await;
    client.settle(&[&leased[0], &leased[1]], Outcome::Ack).await.expect("ack failed");
    let refill = deliveries(client, 2).await;
    assert_no_delivery(client, "two acks free two slots").await;
    client.call(Request::Credit(Credit::Consumer(ConsumerId(1), Some(6)))).await.expect("update failed");
    let extra = deliveries(client, 2).await;
    assert_no_delivery(client, "the raised limit is exhausted").await;
    client.call(Request::Credit(Credit::Consumer(ConsumerId(1), Some(1)))).await.expect("update failed");
    client
        .settle(&[&leased[2], &leased[3], &refill[0], &refill[1], &extra[0]], Outcome::Ack)
        .await
        .expect("ack failed");
    assert_no_delivery(client, "the lowered limit is exhausted").await;
    client.call(Request::Cancel(ConsumerId(1))).await.expect("cancel failed");
    client
        .settle(&[&extra[1]], Outcome::Ack)
        .await
        .expect("a cancelled consumer can still settle its leases");
    assert_eq!(counts(client, "q").await, (32, 0));
}

async fn check_pools(client: &mut Client) {
    client.call(Request::Credit(Credit::Pool(PoolId(1), Some(3)))).await.expect("update failed");
    for id in [2, 3] {
        let consume = Consume { pool: Some(PoolId(1)), ..consumer(id, "q", Some(2)) };
        client.call(Request::Consume(consume)).await.expect("consume failed");
    }
    let leased = deliveries(client, 3).await;
    assert_no_delivery(client, "the pool is exhausted").await;
    assert!(
        leased.iter().filter(|delivery| delivery.consumer == ConsumerId(2)).count() <= 2,
        "the consumer's own limit"
    );
    client.settle(&[&leased[0]], Outcome::Ack).await.expect("ack failed");
    let refill = client.delivery().await;
    assert_no_delivery(client, "one ack frees one slot").await;
    for delivery in leased[1..].iter().chain([&refill]) {
        client.call(Request::Cancel(delivery.consumer)).await.ok();
        client.settle(&[delivery], Outcome::Ack).await.expect("ack failed");
    }
    client.call(Request::Cancel(ConsumerId(2))).await.ok();
    client.call(Request::Cancel(ConsumerId(3))).await.ok();
    client.call(Request::Recover(None)).await.expect("requeue remaining leases");
    client.pending();
}

async fn check_settlement(client: &mut Client, other: &mut Client) {
    let (ready, unacked) = counts(client, "q").await;
    assert_eq!(unacked, 0, "everything is settled or returned");
    other.consume(4, "q", Some(6)).await;
    let leased = deliveries(other, 6).await;
    let positions: Vec<Seq> = leased.iter().map(seq).collect();
    let settle = |consumer, positions: Vec<Seq>| {
        let lease = Lease::Positions(ConsumerId(consumer), positions);
        Request::Settle(Settle::new(lease, Outcome::Ack).with_reply())
    };
    let mut unknown = positions.clone();
    unknown.push(Seq(9999));
    let assert_unknown = |result| assert!(matches!(result, Err(BrokerError::UnknownDelivery)), "{result:?}");
    assert_unknown(other.call(settle(4, unknown)).await);
    assert_eq!(counts(client, "q").await, (ready - 6, 6), "settlement is atomic");
    assert_unknown(other.call(settle(5, positions.clone())).await);
    assert_unknown(client.call(settle(4, positions.clone())).await);
    assert_unknown(client.call(settle(2, positions.clone())).await);
    let result = other.call(settle(4, positions.clone())).await;
    assert!(matches!(result, Ok(Reply::Settled { count: 6 })), "batch ack: {result:?}");
    assert_unknown(other.call(settle(4, positions)).await);
    let next = deliveries(other, 6).await;
    assert_eq!(seq(&next[0]).0, seq(&leased[5]).0 + 1, "delivery should continue with the next message");
}
