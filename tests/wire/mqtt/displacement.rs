//! A full queue first drops the messages that its session can never receive.

use harness::peers::mqtt::*;
use harness::wait_until;

use super::permissions::{USERS, root};
use super::{numbers, start, subscriber};

#[test]
fn forbidden_messages_do_not_displace_those_of_an_absent_user() {
    for (user, own, other) in [
        ("ann", "users/ann/t", "users/bob/t"),
        ("fleet", "devices/c/t", "devices/d/t"),
        ("names", "own/a/t", "other/a/t"),
    ] {
        for filter in ["+/+/t", "$share/g/+/+/t"] {
            let mut gateway = start(&format!("protocols.mqtt.queued_messages_max = 4\n{USERS}"));
            let connect = v5("c").stored().with_login(user, user);
            subscriber(&gateway, &connect, filter, 1).disconnect();
            for body in numbers(0..4) {
                if body == "2" {
                    gateway = gateway.kill_and_restart();
                }
                let mut root = root().open(&gateway);
                root.publish(&message(own, body));
                (0..6).for_each(|_| root.publish(&message(other, "forbidden")));
            }
            let mut client = connect.resume(&gateway);
            assert_eq!(numbers(0..4), [(); 4].map(|()| client.take().body()), "{user} {filter}");
        }
    }
}

#[test]
fn long_queue_is_searched_before_it_drops_a_message() {
    let gateway = start(&format!("protocols.mqtt.queued_messages_max = 1000\n{USERS}"));
    let connect = v5("c").stored().with_login("ann", "ann");
    subscriber(&gateway, &connect, "users/#", 1).disconnect();
    let mut root = root().open(&gateway);
    for id in 1..=1100 {
        let topic = if (901..=1000).contains(&id) { "users/bob/t" } else { "users/ann/t" };
        root.send(&message(topic, id.to_string()).with_id(id));
    }
    (1..=1100).for_each(|id| drop(root.expect_reply(PUBACK, id)));
    let mut client = connect.resume(&gateway);
    let bodies: Vec<_> = (0..1000).map(|_| client.take().body()).collect();
    assert_eq!(bodies, [numbers(1..901), numbers(1001..1101)].concat());
}

#[test]
fn shared_subscription_keeps_what_any_member_may_read() {
    let gateway = start(&format!("protocols.mqtt.queued_messages_max = 2\n{USERS}"));
    let members = ["ann", "names"].map(|user| v5(user).stored().with_login(user, user));
    members.iter().for_each(|member| subscriber(&gateway, member, "$share/g/#", 1).disconnect());
    let mut root = root().open(&gateway);
    for topic in ["users/ann/t", "other", "own/t", "other", "other"] {
        root.publish(&message(topic, "x"));
    }
    let mut clients = members.map(|member| member.resume(&gateway));
    assert_eq!(clients.each_mut().map(|client| client.take().topic), ["users/ann/t", "own/t"]);
}

#[test]
fn backlog_of_one_member_does_not_displace_the_messages_of_another() {
    let mut gateway = start(&format!("protocols.mqtt.queued_messages_max = 3\n{USERS}"));
    let [ann, names] = ["ann", "names"].map(|user| v5(user).stored().with_login(user, user));
    for member in [&ann, &names] {
        subscriber(&gateway, member, "$share/g/#", 1).disconnect();
    }
    for body in numbers(0..4) {
        if body == "2" {
            gateway = gateway.kill_and_restart();
        }
        let mut root = root().open(&gateway);
        root.publish(&message("users/ann/t", body));
        numbers(0..6).iter().for_each(|body| root.publish(&message("own/t", body)));
    }
    for (member, range) in [(ann, 1..4), (names, 3..6)] {
        let mut client = member.resume(&gateway);
        assert_eq!(numbers(range), [(); 3].map(|()| client.take().body()));
    }
}

#[test]
fn member_that_reads_everything_neither_displaces_nor_repeats_the_messages_of_another() {
    let gateway = start(&format!("protocols.mqtt.queued_messages_max = 400\n{USERS}"));
    let ann = v5("ann").stored().with_login("ann", "ann");
    let all = v5("all").stored().with_login("", "root");
    for member in [&ann, &all] {
        subscriber(&gateway, member, "$share/g/#", 1).disconnect();
    }
    let mut root = root().open(&gateway);
    for id in 1..=1500 {
        let topic = if id <= 300 { "users/ann/t" } else { "other" };
        root.send(&message(topic, id.to_string()).with_id(id));
    }
    (1..=1500).for_each(|id| drop(root.expect_reply(PUBACK, id)));
    let mut client = ann.resume(&gateway);
    assert_eq!((0..300).map(|_| client.take().body()).collect::<Vec<_>>(), numbers(1..301));
    client.disconnect();
    // The queue may exceed the 700 messages of both members by an eighth, and by what arrives during a sweep.
    let oldest: u32 = all.resume(&gateway).take().body().parse().expect("a number");
    assert!((1000..=1101).contains(&oldest), "{oldest}");
}

#[test]
fn qos_0_traffic_displaces_no_confirmed_message_among_members_with_different_rights() {
    let gateway = start(&format!("protocols.mqtt.queued_messages_max = 3\n{USERS}"));
    let names = v5("names").stored().with_login("names", "names");
    subscriber(&gateway, &names, "$share/g/#", 1).disconnect();
    let ann = v5("ann").with_login("ann", "ann").with_number(RECEIVE_MAX, 1);
    let mut ann = subscriber(&gateway, &ann, "$share/g/#", 1);
    let mut root = root().open(&gateway);
    root.publish(&message("users/ann/t", "held"));
    let held = ann.expect(PUBLISH);
    for body in numbers(0..3) {
        root.publish(&message("users/ann/t", &body));
        (0..5).for_each(|_| root.publish(&message("users/ann/t", "noise").with_qos(0)));
        root.publish(&message("own/t", body));
    }
    ann.ack(PUBACK, held.id);
    for mut client in [ann, names.resume(&gateway)] {
        assert_eq!(numbers(0..3), [(); 3].map(|()| client.take().body()));
    }
}

#[test]
fn own_messages_under_no_local_displace_nothing() {
    let gateway = start("protocols.mqtt.queued_messages_max = 4");
    let mut client = subscriber(&gateway, &v5("c").with_number(RECEIVE_MAX, 1), "t/+", 1);
    client.subscribe("t/+", 1 | NO_LOCAL);
    client.subscribe("t/echo", 1);
    let mut publisher = v5("").open(&gateway);
    numbers(0..3).iter().for_each(|body| publisher.publish(&message("t/a", body)));
    client.publish(&message("t/echo", "3"));
    (0..10).for_each(|_| client.publish(&message("t/a", "own")));
    assert_eq!(client.bodies(), numbers(0..4));
}

#[test]
fn expired_messages_displace_nothing() {
    let gateway = start("protocols.mqtt.queued_messages_max = 4");
    let connect = v5("c").stored();
    let mut publisher = v5("").open(&gateway);
    subscriber(&gateway, &connect, "t", 1).disconnect();
    // The queue overflows before the messages expire, so they are examined twice.
    ["dropped", "0"].iter().for_each(|body| publisher.publish(&message("t", body)));
    (0..3).for_each(|_| publisher.publish(&message("t", "expired").with_number(MESSAGE_EXPIRY, 1)));
    publisher.publish(&message("clock", "x").retained().with_number(MESSAGE_EXPIRY, 2));
    wait_until("the retained message to expire", || {
        subscriber(&gateway, &v5(""), "clock", 0).take_all().is_empty().then_some(())
    });
    numbers(1..4).iter().for_each(|body| publisher.publish(&message("t", body)));
    let mut client = connect.resume(&gateway);
    assert_eq!(numbers(0..4), [(); 4].map(|()| client.take().body()));
}

#[test]
fn permissions_of_sessions_count_as_definitions() {
    let gateway = start(&format!(
        "limits.index_bytes_max = 1048576\n[[auth.users]]\nname = 'u'\npassword = 'u'\n\
         permissions = [{{ vhost = '/', read = '{}' }}]",
        "t".repeat(2000)
    ));
    let mut codes = numbers(0..50).into_iter().map(|id| v5(&id).stored().with_login("u", "u").code(&gateway));
    assert_eq!(codes.find(|code| *code != 0), Some(0x97));
}

#[test]
fn qos_0_subscription_collects_nothing_while_its_client_is_offline() {
    for is_killed in [false, true] {
        let mut gateway = start("protocols.mqtt.queued_messages_max = 4");
        let connect = v5("c").stored();
        let mut client = subscriber(&gateway, &connect, "commands/+", 1);
        client.subscribe("#", 0);
        client.disconnect();
        if is_killed {
            gateway = gateway.kill_and_restart();
        }
        let mut publisher = v5("").open(&gateway);
        publisher.publish(&message("commands/1", "kept"));
        (0..10).for_each(|_| publisher.publish(&message("telemetry", "stale")));
        assert_eq!(connect.resume(&gateway).bodies(), ["kept"]);
    }
}

#[test]
fn messages_of_an_ended_subscription_are_dropped_first() {
    let gateway = start("protocols.mqtt.queued_messages_max = 6");
    let connect = v5("c").stored().with_number(RECEIVE_MAX, 1);
    let mut client = subscriber(&gateway, &connect, "keep", 1);
    client.subscribe("noise", 1);
    let mut publisher = v5("").open(&gateway);
    numbers(0..3).iter().for_each(|body| publisher.publish(&message("keep", body)));
    (0..3).for_each(|_| publisher.publish(&message("noise", "x")));
    client.expect(PUBLISH);
    client.unsubscribe("noise");
    client.disconnect();

    numbers(3..6).iter().for_each(|body| publisher.publish(&message("keep", body)));
    assert_eq!(v5("c").stored().resume(&gateway).bodies(), numbers(0..6));
}

#[test]
fn qos_0_traffic_never_displaces_a_confirmed_message() {
    // QoS 0 results from the publish or from the subscription.
    for (commands, noise, granted, published) in
        [("t/c", "t/n", 0, 0), ("t/c", "t/n", 0, 1), ("t/c", "t/n", 1, 0), ("$share/g/t/+", "unused", 1, 0)]
    {
        let gateway = start("protocols.mqtt.queued_messages_max = 5");
        let mut client = subscriber(&gateway, &v5("c").stored().with_number(RECEIVE_MAX, 1), commands, 1);
        client.subscribe(noise, granted);
        let mut publisher = v5("").open(&gateway);
        publisher.publish(&message("t/c", "held"));
        let held = client.expect(PUBLISH);
        for body in numbers(0..5) {
            (0..20).for_each(|_| publisher.publish(&message("t/n", "noise").with_qos(published)));
            publisher.publish(&message("t/c", body));
        }
        client.ack(PUBACK, held.id);
        assert_eq!(numbers(0..5), [(); 5].map(|()| client.take().body()), "{commands} {granted} {published}");
    }
}

#[test]
fn topics_that_a_wildcard_hides_displace_nothing() {
    for filter in ["#", "+/b", "$share/g/#"] {
        let gateway = start("protocols.mqtt.queued_messages_max = 4");
        let connect = v5("c").stored();
        let mut publisher = v5("").open(&gateway);
        let mut client = subscriber(&gateway, &connect, filter, 1);
        // This one collects nothing while the client is offline.
        client.subscribe("$x/b", 0);
        client.disconnect();
        publisher.publish(&message("a/b", "first"));
        (0..8).for_each(|_| publisher.publish(&message("$x/b", "hidden")));
        publisher.publish(&message("a/b", "last"));
        let mut client = connect.resume(&gateway);
        ["first", "last"].iter().for_each(|body| assert_eq!(client.take().body(), *body, "{filter}"));
    }
}
