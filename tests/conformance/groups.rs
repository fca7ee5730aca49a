//! T2: consumer groups of a topic.

use std::collections::{BTreeMap, BTreeSet};

use framegate_broker::{
    Define, Delivery, Distribution, GroupInfo, GroupSpec, GroupStart, KeySource, Member, Outcome, Publish,
    Query, Reply, Request, Retry, TopicSpec,
};

use crate::fixture::Fixture;
use crate::queues::{deliveries, texts};
use crate::support::{Client, consumer, name, text};
use crate::topics;

async fn declare(client: &mut Client, group: &str, distribution: Distribution) {
    let start = GroupStart::Earliest;
    let retry = Retry::AT_ONCE;
    let spec = GroupSpec { start, retry, distribution, ..GroupSpec::new(name("t"), name(group)) };
    client.call(Request::Define(Define::Group(spec))).await.expect("declare failed");
}

async fn join(client: &mut Client, id: u32, group: &str, prefetch: Option<u32>) {
    let member = Member::of(name(group));
    client.call(Request::ConsumeGroup(consumer(id, "t", prefetch), member)).await.expect("join failed");
}

async fn info(client: &mut Client, group: &str) -> GroupInfo {
    let query = Query::Group { topic: name("t"), group: name(group) };
    match client.call(Request::Query(query)).await {
        Ok(Reply::Group(info)) => *info,
        other => panic!("{group}: {other:?}"),
    }
}

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

pub(crate) async fn t2_groups(fixture: &mut Fixture) -> String {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    for n in 0..20 {
        topics::publish_event(&mut client, "t", &n.to_string()).await;
    }
    declare(&mut client, "one", Distribution::LoadBalance).await;
    declare(&mut client, "two", Distribution::LoadBalance).await;
    join(&mut client, 1, "one", Some(12)).await;
    let first_deliveries = deliveries(&mut client, 12).await;
    assert_eq!(texts(&first_deliveries), numbers(0..12));
    // Out-of-order acks leave gaps above the ack floor.
    let acked: Vec<&Delivery> = [0, 1, 2, 5, 8].iter().map(|index| &first_deliveries[*index]).collect();
    client.settle(&acked, Outcome::Ack).await.expect("ack failed");
    assert_eq!(texts(&deliveries(&mut client, 5).await), numbers(12..17), "each ack frees one prefetch slot");
    let first = info(&mut client, "one").await;
    let second = info(&mut client, "two").await;
    assert_eq!((first.floor.0, first.settled_above, first.lag), (3, 2, 15), "{first:?}");
    assert_eq!((second.floor.0, second.settled_above, second.lag), (0, 0, 20), "groups are independent");
    join(&mut client, 2, "two", None).await;
    let second_deliveries = deliveries(&mut client, 20).await;
    assert_eq!(texts(&second_deliveries), numbers(0..20));
    client
        .settle(&second_deliveries[..18].iter().collect::<Vec<_>>(), Outcome::Ack)
        .await
        .expect("ack failed");
    // A confirmed publish makes the earlier acks durable.
    topics::publish_event(&mut client, "t", "20").await;
    drop(client);
    let broker = fixture.crash().await;
    let mut client = Client::new(&broker);
    join(&mut client, 1, "one", None).await;
    let remaining = [3, 4, 6, 7].into_iter().chain(9..21).map(|n: u32| n.to_string()).collect::<Vec<_>>();
    assert_eq!(
        texts(&deliveries(&mut client, remaining.len()).await),
        remaining,
        "settled events are not redelivered"
    );
    join(&mut client, 2, "two", None).await;
    assert_eq!(texts(&deliveries(&mut client, 3).await), numbers(18..21));
    drop(client);
    sticky_assignment(fixture).await
}

/// Each key is assigned to one member. When a member leaves, only its keys are reassigned.
async fn sticky_assignment(fixture: &mut Fixture) -> String {
    const KEYS: u32 = 40;
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    let spec = TopicSpec { name: name("t"), age_ms_max: None, bytes_max: None };
    client.call(Request::Define(Define::Topic(spec))).await.expect("declare failed");
    declare(&mut client, "keys", Distribution::Sticky(KeySource::Attribute(name("datacontenttype")))).await;
    let mut members: Vec<Client> = (0..3).map(|_| Client::new(&broker)).collect();
    for (index, client) in members.iter_mut().enumerate() {
        let member = Member { name: Some(name(&format!("m{index}"))), ..Member::of(name("keys")) };
        let id = u32::try_from(index).expect("consumer id");
        client.call(Request::ConsumeGroup(consumer(id, "t", None), member)).await.expect("join failed");
    }
    let before = key_owners(&mut client, &mut members, KEYS).await;
    let departed = members.len() - 1;
    drop(members.pop());
    while info(&mut client, "keys").await.members.len() > departed {}
    let after = key_owners(&mut client, &mut members, KEYS).await;
    for (key, member) in &before {
        assert!(
            *member == departed || after[key] == *member,
            "key {key} moved from {member} to {}",
            after[key]
        );
    }
    let key_count = |member: usize| before.values().filter(|m| **m == member).count();
    assert!((0..3).all(|member| key_count(member) > 0), "every member has keys: {before:?}");
    format!(
        "two groups, ack gaps survive a kill; {KEYS} keys to 3 members, {} moved when one left",
        key_count(departed)
    )
}

/// Publishes three events per key and returns the member that received each key.
async fn key_owners(client: &mut Client, members: &mut [Client], keys: u32) -> BTreeMap<u32, usize> {
    for n in 0..keys * 3 {
        let key = n % keys;
        let mime = format!("text/k{key}");
        let attributes = [("datacontenttype", mime.as_str())];
        let limits = framegate_frame::Limits::GATEWAY;
        let body = format!("{key}");
        let frame = framegate_frame::Frame::build(
            framegate_frame::FrameKind::Event,
            attributes,
            body.as_bytes(),
            &limits,
        )
        .expect("invalid frame");
        client.call(Request::Publish(Publish::to_topic(name("t"), frame))).await.expect("publish failed");
    }
    let mut owners: BTreeMap<u32, BTreeSet<usize>> = BTreeMap::new();
    let mut remaining = keys * 3;
    while remaining > 0 {
        for (index, client) in members.iter_mut().enumerate() {
            if client.pending() == 0 {
                tokio::task::yield_now().await;
                continue;
            }
            let delivery = client.delivery().await;
            let key = text(&delivery.frame).parse().expect("missing key");
            owners.entry(key).or_default().insert(index);
            client.settle(&[&delivery], Outcome::Ack).await.expect("ack failed");
            remaining -= 1;
        }
    }
    let sole_owner = |(key, owners): (u32, BTreeSet<usize>)| {
        assert_eq!(owners.len(), 1, "key {key} went to several members: {owners:?}");
        (key, owners.into_iter().next().expect("owner"))
    };
    owners.into_iter().map(sole_owner).collect()
}
