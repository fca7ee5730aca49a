//! Shared subscriptions.

use harness::peers::mqtt::*;

use super::permissions::{USERS, root};
use super::{NONE, VERSIONS, numbers, start, subscriber};

#[test]
fn each_message_goes_to_one_member_of_each_group() {
    let gateway = start("");
    let mut members = VERSIONS.map(|version| subscriber(&gateway, &version(""), "$share/g/t/+", 1));
    let others =
        ["$share/h/t/+", "$share/g/t/#", "t/+"].map(|filter| subscriber(&gateway, &v5(""), filter, 1));
    let mut publisher = v5("").open(&gateway);
    numbers(10..30).iter().for_each(|body| publisher.publish(&message("t/a", body)));
    let shares = members.each_mut().map(Mqtt::bodies);
    assert!(shares.iter().all(|share| !share.is_empty()), "{shares:?}");
    let mut all = shares.concat();
    all.sort();
    assert_eq!(all, numbers(10..30));
    others.into_iter().for_each(|mut client| assert_eq!(client.bodies(), all));
}

#[test]
fn unacknowledged_message_goes_to_another_member() {
    let gateway = start("");
    let mut first = v5("first").stored().open(&gateway);
    assert_eq!(first.try_subscribe(&[("$share/g/t", 2)], &[]).payload, [1]);
    v5("").open(&gateway).publish(&message("t", "x").with_qos(2));
    assert_eq!(first.expect(PUBLISH).qos, 1);
    let mut second = subscriber(&gateway, &v3(""), "$share/g/t", 1);
    drop(first);
    assert_eq!(second.take().body(), "x");
}

#[test]
fn message_that_is_too_large_for_one_member_goes_to_another() {
    let gateway = start("");
    let mut small = subscriber(&gateway, &v5("").with_number(PACKET_SIZE_MAX, 100), "$share/g/t", 1);
    let mut publisher = v5("").open(&gateway);
    let large = "x".repeat(200);
    [&large, "small"].iter().for_each(|body| publisher.publish(&message("t", body)));
    assert_eq!(small.take().body(), "small");
    assert_eq!(subscriber(&gateway, &v5(""), "$share/g/t", 1).take().body(), large);
}

#[test]
fn group_keeps_messages_until_its_last_member_leaves() {
    let gateway = start("");
    let mut publisher = v5("").open(&gateway);
    let leaves: [fn(&harness::Gateway); 2] = [
        |gateway| assert_eq!(v5("a").stored().resume(gateway).unsubscribe("$share/g/t"), [0]),
        |gateway| v5("a").open(gateway).disconnect(),
    ];
    for leave in leaves {
        subscriber(&gateway, &v5("a").stored(), "$share/g/t", 1).disconnect();
        publisher.publish(&message("t", "kept"));
        let mut visitor = subscriber(&gateway, &v5(""), "$share/g/t", 1);
        assert_eq!(visitor.take().body(), "kept");
        visitor.unsubscribe("$share/g/t");

        publisher.publish(&message("t", "discarded"));
        leave(&gateway);
        visitor.subscribe("$share/g/t", 1);
        publisher.publish(&message("t", "new"));
        assert_eq!(visitor.take().body(), "new");
        visitor.unsubscribe("$share/g/t");
    }
}

#[test]
fn shared_subscription_gets_no_retained_message() {
    let gateway = start("");
    v5("").open(&gateway).publish(&message("t", "x").retained());
    assert_eq!(subscriber(&gateway, &v5(""), "$share/g/t", 1).bodies(), NONE);
}

#[test]
fn own_and_shared_subscription_each_deliver_a_copy() {
    let gateway = start("");
    let mut client = subscriber(&gateway, &v5(""), "t", 1);
    client.subscribe("$share/g/t", 1);
    client.subscribe("$share/h/t", 1);
    v5("").open(&gateway).publish(&message("t", "x"));
    let ids = std::collections::BTreeSet::from([(); 3].map(|()| client.expect(PUBLISH).id));
    assert_eq!(ids.len(), 3, "{ids:?}");
}

#[test]
fn repeated_messages_keep_their_packet_ids() {
    let mut gateway = start("");
    let connect = v5("c").stored();
    let mut publisher = v5("").open(&gateway);
    let mut member = subscriber(&gateway, &connect, "$share/g/t", 1);
    member.subscribe("$share/h/u", 1);
    for (topic, body) in [("t", "a"), ("t", "b"), ("u", "c"), ("u", "d")] {
        publisher.publish(&message(topic, body));
    }
    let ids = |member: &mut Mqtt| {
        let mut ids = [(); 3].map(|()| member.expect(PUBLISH)).map(|sent| (sent.body(), sent.id));
        ids.sort();
        ids
    };
    assert_eq!(member.take().body(), "a");
    let first = ids(&mut member);
    member.disconnect();
    assert_eq!(ids(&mut connect.resume(&gateway)), first);
    gateway = gateway.kill_and_restart();
    assert_eq!(ids(&mut connect.resume(&gateway)), first);
}

#[test]
fn member_with_qos_0_leaves_the_backlog_to_a_member_that_acknowledges() {
    let mut gateway = start("");
    let keeper = v5("keeper").stored();
    let stored = v3("stored").stored();
    subscriber(&gateway, &keeper, "$share/g/t", 1).disconnect();
    subscriber(&gateway, &stored, "$share/g/t", 0).disconnect();
    let mut publisher = v5("").open(&gateway);
    numbers(0..10).iter().for_each(|body| publisher.publish(&message("t", body)));

    let mut visitor = subscriber(&gateway, &v5(""), "$share/g/t", 0);
    for qos in [0, 1] {
        publisher.publish(&message("t", "live").with_qos(qos));
        assert_eq!(visitor.take().body(), "live");
    }
    visitor.ping();
    visitor.disconnect();
    gateway = gateway.restart();
    let mut resumed = stored.resume(&gateway);
    // `CONNACK` can precede the start of the member's consumer, but this `PUBACK` cannot.
    resumed.publish(&message("other", ""));
    v5("").open(&gateway).publish(&message("t", "later"));
    assert_eq!(resumed.take().body(), "later");

    let mut keeper = keeper.resume(&gateway);
    assert_eq!((0..10).map(|_| keeper.take().body()).collect::<Vec<_>>(), numbers(0..10));
}

#[test]
fn member_with_qos_0_gets_the_backlog_once_it_acknowledges_or_no_other_does() {
    let gateway = start("");
    let changes: [fn(&harness::Gateway, &mut Mqtt); 2] =
        [|_, member| member.subscribe("$share/g/t", 1), |gateway, _| v5("keeper").open(gateway).disconnect()];
    for change in changes {
        subscriber(&gateway, &v5("keeper").stored(), "$share/g/t", 1).disconnect();
        let mut publisher = v5("").open(&gateway);
        publisher.publish(&message("t", "waiting"));
        let mut member = subscriber(&gateway, &v5(""), "$share/g/t", 0);
        publisher.publish(&message("t", "live"));
        assert_eq!(member.take().body(), "live");
        change(&gateway, &mut member);
        assert_eq!(member.take().body(), "waiting");
        member.unsubscribe("$share/g/t");
    }
}

#[test]
fn member_that_lowers_its_qos_to_0_leaves_the_backlog_to_others() {
    let gateway = start("");
    let keeper = v5("keeper").stored();
    subscriber(&gateway, &keeper, "$share/g/t", 1).disconnect();
    let mut member = subscriber(&gateway, &v5("").with_number(RECEIVE_MAX, 1), "$share/g/t", 1);
    let mut publisher = v5("").open(&gateway);
    ["sent", "waiting"].iter().for_each(|body| publisher.publish(&message("t", body)));
    let sent = member.expect(PUBLISH);
    member.subscribe("$share/g/t", 0);
    member.ack(PUBACK, sent.id);
    publisher.publish(&message("t", "live"));
    assert_eq!(member.take().body(), "live");
    assert_eq!(keeper.resume(&gateway).take().body(), "waiting");
}

#[test]
fn member_with_qos_0_gets_the_backlog_that_no_member_with_qos_1_may_read() {
    let gateway = start(USERS);
    let [ann, names] = ["ann", "names"].map(|user| v5(user).with_login(user, user));
    for keeper in [&ann, &names] {
        subscriber(&gateway, &keeper.clone().stored(), "$share/g/#", 1).disconnect();
    }
    let mut publisher = root().open(&gateway);
    ["users/ann/t", "own/t", "other"].iter().for_each(|topic| publisher.publish(&message(topic, "x")));

    let mut member = subscriber(&gateway, &root(), "$share/g/#", 0);
    assert_eq!(member.take().topic, "other");
    names.open(&gateway).disconnect();
    assert_eq!(member.take().topic, "own/t");
    assert_eq!(ann.stored().resume(&gateway).take().topic, "users/ann/t");
}
