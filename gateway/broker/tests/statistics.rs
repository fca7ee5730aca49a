//! Statistics, the list of consumers, alarms and latencies.

use std::time::Duration;

use framegate_broker::{
    Broker, BrokerError, Consume, ConsumerId, Define, Fetch, GroupSpec, Histogram, Member, Outcome,
    Principal, Publish, QueueProperties, QueueStats, Request, Traffic,
};

use crate::support::{Client, anyone, consumer, frame, name, start, wait_until};

async fn stats(broker: &Broker, queue: &str) -> QueueStats {
    broker.admin().queue_statistics(&anyone(), &name("/"), &name(queue)).await.expect("statistics")
}

fn counts(traffic: Traffic) -> [u64; 5] {
    [traffic.published, traffic.delivered, traffic.fetched, traffic.acked, traffic.redelivered]
}

fn observations(histogram: &Histogram) -> u64 {
    histogram.buckets().iter().map(|(_, count)| count).sum()
}

#[tokio::test]
async fn queue_counts_follow_its_messages() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    assert_eq!(stats(&broker, "q").await.oldest_age_ms, None);
    for body in ["1", "2", "3", "4"] {
        client.put("q", body).await;
    }
    let id = ConsumerId(9);
    let queue = name("q");
    let fetch =
        Fetch { consumer: id, queue, max: 1, wait_ms: 60_000, auto_ack: true, lease_ms: None, tokens: false };
    client.call(Request::Fetch(fetch)).await.expect("fetch failed");
    client.consume(1, "q", Some(1)).await;
    for outcome in [Outcome::Requeue { delay_ms: 0 }, Outcome::Ack] {
        let delivery = client.delivery().await;
        client.settle(&[&delivery], outcome).await.expect("settle failed");
    }
    client.delivery().await;
    tokio::time::sleep(Duration::from_millis(20)).await;

    let queue = stats(&broker, "q").await;
    assert_eq!((queue.ready, queue.unacked, queue.consumers), (1, 1, 1));
    assert_eq!(queue.bytes, 2 * frame("1").as_bytes().len() as u64);
    assert_eq!(counts(queue.traffic), [4, 3, 1, 2, 1]);
    assert!(queue.oldest_age_ms >= Some(10) && queue.idle_ms >= 10, "{queue:?}");
    let latencies = broker.admin().latencies();
    assert_eq!((observations(&latencies.confirm), observations(&latencies.queue_wait)), (4, 1));
    assert!(observations(&latencies.sync) >= 4);
}

#[tokio::test]
async fn transient_message_that_bypasses_the_queue_is_counted() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client
        .call(Request::Consume(Consume { auto_ack: true, ..consumer(1, "q", None) }))
        .await
        .expect("consume");
    client.send(Request::Publish(Publish::new(name(""), name("q"), frame("1")))).await;
    client.delivery().await;
    assert_eq!(counts(stats(&broker, "q").await.traffic), [1, 1, 0, 1, 0]);
}

#[tokio::test]
async fn delayed_message_has_no_age_and_does_not_hide_the_backlog() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    let delayed = Publish { delay_ms: 3_600_000, ..Publish::new(name(""), name("q"), frame("later")) };
    broker.call(&anyone(), &name("/"), Request::Publish(delayed)).await.expect("publish failed");
    let queue = stats(&broker, "q").await;
    assert_eq!((queue.ready, queue.delayed, queue.oldest_age_ms), (0, 1, None));
    client.put("q", "now").await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(stats(&broker, "q").await.oldest_age_ms >= Some(10));
}

#[tokio::test]
async fn topic_and_group_report_lag_and_members() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.call(Request::Define(Define::Group(GroupSpec::new(name("t"), name("g"))))).await.expect("declare");
    for body in ["1", "2", "3"] {
        client.call(Request::Publish(Publish::to_topic(name("t"), frame(body)))).await.expect("publish");
    }
    client
        .call(Request::ConsumeGroup(consumer(1, "t", Some(1)), Member::of(name("g"))))
        .await
        .expect("consume");
    let first = client.delivery().await;
    client.settle(&[&first], Outcome::Ack).await.expect("settle failed");
    client.delivery().await;

    let stats = broker.admin().statistics(&anyone(), None).await.expect("statistics");
    let ([topic], [group]) = (&stats.topics[..], &stats.groups[..]) else { panic!("{stats:?}") };
    assert_eq!((topic.published, topic.next.0 - topic.first.0), (3, 3));
    assert_eq!((group.lag, group.unacked, group.consumers), (2, 1, 1));
    assert_eq!(counts(group.traffic), [3, 2, 0, 1, 0]);
    assert!(group.oldest_age_ms.is_some() && group.oldest_age_ms <= topic.oldest_age_ms);
    let consumers = broker.admin().consumers(&anyone(), None).await.expect("consumers");
    let members: Vec<_> = consumers.into_iter().map(|member| (member.queue, member.group)).collect();
    assert_eq!(members, [(name("t"), Some(name("g")))]);
}

#[tokio::test]
async fn consumers_show_who_holds_messages_and_who_is_on_standby() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare_with("q", QueueProperties { single_active: true, ..QueueProperties::default() }).await;
    client.consume(1, "q", Some(5)).await;
    client.consume(2, "q", None).await;
    client.put("q", "held").await;
    client.delivery().await;
    tokio::time::sleep(Duration::from_millis(20)).await;

    let consumers = broker.admin().consumers(&anyone(), Some(&name("/"))).await.expect("consumers");
    let [holder, standby] = &consumers[..] else { panic!("{consumers:?}") };
    assert_eq!((holder.connection, holder.consumer), (client.connection.id(), ConsumerId(1)));
    assert_eq!((holder.active, holder.prefetch, holder.unacked), (true, Some(5), 1));
    assert!(holder.oldest_unacked_ms >= Some(10));
    assert_eq!((standby.is_push, standby.active, standby.oldest_unacked_ms), (true, false, None));
}

#[tokio::test]
async fn user_sees_only_permitted_queues_and_no_consumers_of_others() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    for queue in ["secret", "shared"] {
        client.declare(queue).await;
    }
    client.consume(1, "shared", None).await;
    let reader = Principal::reader(name("ann"), name("/"), "^shared$");
    let stats = broker.admin().statistics(&reader, None).await.expect("statistics");
    assert_eq!(stats.queues.into_iter().map(|queue| queue.name).collect::<Vec<_>>(), [name("shared")]);
    assert!(broker.admin().consumers(&reader, None).await.expect("consumers").is_empty());
    let hidden = broker.admin().queue_statistics(&reader, &name("/"), &name("secret")).await;
    assert!(matches!(hidden, Err(BrokerError::Forbidden { .. })), "{hidden:?}");
}

#[tokio::test]
async fn full_disk_raises_an_alarm_until_there_is_space() {
    let (broker, store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    assert!(broker.admin().alarms().active().is_empty());
    store.set_full(true);
    let free_space = async {
        wait_until("the alarm", || broker.admin().alarms().disk_full).await;
        assert!(
            broker.admin().alarms().blocks_publishers()
                && broker.admin().alarms().active().contains(&"disk_full")
        );
        store.set_full(false);
    };
    tokio::join!(client.put("q", "waits"), free_space);
    wait_until("the alarm to clear", || !broker.admin().alarms().disk_full).await;
}
