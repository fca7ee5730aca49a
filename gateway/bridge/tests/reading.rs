//! Copies an engine's records into the broker.

use framegate_broker::{Overflow, Principal, QueueProperties, Request};
use framegate_engine::{Partition, TopicEngine};

use crate::support::{Setup, event, name, text};

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

#[tokio::test]
async fn power_cuts_neither_lose_nor_repeat_a_record() {
    let setup = Setup::new();
    let mut gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    for round in 0..10 {
        numbers(round * 200..(round + 1) * 200).iter().for_each(|n| setup.write("orders.new", n));
        if round % 2 == 0 {
            gateway.wait_for_reads(1).await;
        }
        setup.store.cut_unsynced();
        drop(gateway);
        gateway = setup.start();
    }
    gateway.wait_for(|status| status.partitions.iter().any(|p| p.next_offset == Some(2000))).await;
    assert_eq!(gateway.depth("all").await, 2000);
    assert_eq!(gateway.take_texts("all", 2000).await, numbers(0..2000));
}

#[tokio::test]
async fn from_latest_skips_only_what_exists_at_the_first_start() {
    let mut setup = Setup::new();
    setup.settings.from_latest = true;
    setup.write("orders.old", "skipped");
    setup.engine.set_down(true);
    let gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    gateway.wait_for(|status| status.error.is_some()).await;
    setup.engine.set_down(false);
    gateway.publish(event("orders.old", "before the first search")).await;
    assert_eq!(gateway.take_texts("all", 1).await, ["before the first search"]);
    gateway.stop().await;

    setup.write("orders.old", "while stopped");
    setup.write("orders.new", "while stopped");
    assert_eq!(setup.start().take_texts("all", 2).await, ["while stopped"; 2]);
}

#[tokio::test]
async fn full_queue_pauses_its_partition_only() {
    let setup = Setup::new();
    let gateway = setup.start();
    let limited =
        QueueProperties { length_max: Some(7), overflow: Overflow::RejectPublish, ..Default::default() };
    gateway.bind("small", "orders.a", limited).await;
    gateway.bind("all", "#", Default::default()).await;
    numbers(0..30).iter().for_each(|n| setup.write("orders.a", n));

    let status =
        gateway.wait_for(|s| s.partitions.iter().any(|p| p.paused.is_some() && p.lag == Some(23))).await;
    assert_eq!(status.partitions[0].paused.as_deref(), Some("queue 'small' is full"));
    setup.write("orders.b", "other");
    assert_eq!(gateway.take_texts("all", 8).await[7], "other");

    assert_eq!(gateway.take_texts("small", 30).await, numbers(0..30));
    assert_eq!(gateway.take_texts("all", 23).await, numbers(7..30));
    gateway.wait_for(|status| status.partitions.iter().all(|p| p.paused.is_none() && p.lag == Some(0))).await;
}

#[tokio::test]
async fn unreadable_and_oversized_records_block_nothing() {
    let mut setup = Setup::new();
    setup.limits.message_bytes_max = 4096;
    let gateway = setup.start();
    gateway.bind("poison", "framegate.poison", Default::default()).await;
    gateway.bind("orders", "orders.#", Default::default()).await;
    setup.write_value("orders.new", Some(b"not an event"));
    setup.write_value("orders.new", None);
    setup.write("orders.new", &"x".repeat(5000));
    setup.write("orders.new", "last");

    assert_eq!(gateway.take_texts("orders", 1).await, ["last"]);
    let poisoned = gateway.take("poison", 2).await;
    assert_eq!((text(&poisoned[0]), poisoned[0].frame.attr("offset")), ("not an event".into(), Some("0")));
    assert_eq!((text(&poisoned[1]), poisoned[1].frame.attr("offset")), (String::new(), Some("2")));
    assert!(poisoned[1].frame.attr("reason").unwrap().ends_with("bytes is omitted"));
    assert_eq!(gateway.depth("poison").await, 0);
}

#[tokio::test]
async fn deleted_offsets_are_counted_and_reading_resumes_at_the_earliest_record() {
    let setup = Setup::new();
    let gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    setup.write("orders.new", "0");
    gateway.wait_for_reads(1).await;
    gateway.stop().await;

    numbers(1..5).iter().for_each(|n| setup.write("orders.new", n));
    setup.engine.truncate(&Partition::new("orders.new", 0), 3);
    let gateway = setup.start();
    assert_eq!(gateway.take_texts("all", 3).await, ["0", "3", "4"]);
    assert_eq!(gateway.wait_for_reads(2).await.partitions[0].out_of_range, 1);
}

#[tokio::test]
async fn shared_readers_divide_the_partitions_and_take_over_at_the_committed_offset() {
    let mut first = Setup::new();
    let mut second = Setup::new();
    first.settings.group = Some("gateways".into());
    second.settings = first.settings.clone();
    second.engine = first.engine.clone();
    first.engine.create("orders.new", 2).unwrap();
    let a = first.start();
    let b = second.start();
    for gateway in [&a, &b] {
        gateway.bind("all", "#", Default::default()).await;
    }
    for gateway in [&b, &a, &b] {
        gateway.wait_for(|status| status.partitions.iter().filter(|p| p.assigned).count() == 1).await;
    }
    numbers(0..20).iter().for_each(|n| first.write("orders.new", n));
    let records = first.engine.records("orders.new");
    let on_first = a.bridges.snapshot()[0].partitions.iter().find(|p| p.assigned).unwrap().partition;
    let share = records.iter().filter(|(at, _)| at.partition.index == on_first).count();
    let mut texts = a.take_texts("all", share).await;
    a.wait_for_reads(share as u64).await;
    a.stop().await;

    numbers(20..40).iter().for_each(|n| first.write("orders.new", n));
    texts.extend(b.take_texts("all", 40 - share).await);
    texts.sort_by_key(|text| text.parse::<u32>().unwrap());
    assert_eq!(texts, numbers(0..40));
}

#[tokio::test]
async fn topic_that_a_publish_creates_again_is_read_from_its_start() {
    let setup = Setup::new();
    let gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    gateway.publish(event("orders.new", "old")).await;
    assert_eq!(gateway.take_texts("all", 1).await, ["old"]);
    gateway.wait_for_reads(1).await;

    setup.engine.delete("orders.new");
    gateway.wait_for(|status| status.partitions.iter().all(|p| p.records_read == 0)).await;
    // A publish fails until the sender, too, has learnt of the deletion.
    while gateway.call(Request::Publish(event("orders.new", "0"))).await.is_err() {}
    gateway.publish(event("orders.new", "1")).await;
    assert_eq!(gateway.take_texts("all", 2).await, ["0", "1"]);
}

#[tokio::test]
async fn lite_topics_beyond_the_limit_are_poisoned() {
    let mut setup = Setup::new();
    setup.limits.topics_max = 2;
    let gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    for topic in ["orders.new/1", "orders.new/2", "orders.new/1"] {
        gateway.publish(event(topic, "x")).await;
    }
    let keys: Vec<_> = gateway.take("all", 3).await.iter().map(|m| m.envelope.key().to_owned()).collect();
    assert_eq!(keys, ["orders.new/1", "framegate.poison", "orders.new/1"]);
}

#[tokio::test]
async fn only_an_unchanged_record_of_the_gateway_names_its_publisher() {
    for codec in ["frame", "cloudevents-json", "raw"] {
        let setup = Setup::new();
        let gateway = setup.start_with_signatures(codec).await;
        gateway.bind("all", "#", Default::default()).await;
        let ann = Principal::unrestricted(name("ann")).with_publisher_identity();
        gateway.broker.call(&ann, &name("/"), Request::Publish(event("orders.new", "1"))).await.unwrap();
        assert_eq!(gateway.take("all", 1).await[0].frame.attr("framegateuser"), Some("ann"), "{codec}");
        gateway.stop().await;

        let (_, signed) = setup.engine.records("orders.new").remove(0);
        let mut unsigned = signed.clone();
        let mut changed = signed.clone();
        unsigned.headers.retain(|(name, _)| name != "framegate-signature");
        changed.headers.push(("Framegate-User".to_owned(), "ann".into()));
        setup.write_record("orders.new", unsigned);
        setup.write_record("orders.new", changed);
        setup.write_record("orders.other", signed.clone());
        setup.write_record("orders.new", signed);

        // The key survives the restart, so only the exact copy keeps its user.
        let gateway = setup.start_with_signatures(codec).await;
        let mut claims = Vec::new();
        for message in gateway.take("all", 4).await {
            let position =
                format!("{}/{}", message.envelope.key(), message.frame.attr("emmqoffset").unwrap());
            let users = message.frame.attrs().filter(|(_, value)| *value == "ann");
            claims.extend(users.map(|(name, _)| format!("{position} {name}")));
        }
        assert_eq!(claims, ["orders.new/3 framegateuser"], "{codec}");
    }
}
