//! A bridge makes progress, or says why not, whatever the remote broker does with its messages.

use std::time::{Duration, Instant};

use harness::peers::mqtt::*;
use harness::wait_until;

use super::super::alarms::start_with_alarm;
use super::super::{expect_log_line, numbers, start, subscriber};
use super::mock::{Mock, Reaction};
use super::{
    add_in, add_out, expected, last_copies, next, refused, wait_for, wait_for_error, wait_for_problem,
};

#[test]
fn the_backlog_drains_while_an_alarm_blocks_more_incoming_messages_than_the_buffer_holds() {
    for is_clean in [false, true] {
        let (site, set_alarm) = start_with_alarm("");
        let cloud = Mock::new(|_| Reaction::Accept);
        let url = cloud.url(&format!("keep_alive=2&clean_session={is_clean}"));
        add_out(&site, "up", "up", &url);
        cloud.open();
        add_in(&site, "down", "down", &url);
        cloud.cut();
        let mut at_site = subscriber(&site, &v5(""), "down", 1);
        numbers(0..20).iter().for_each(|body| at_site.publish(&message("up", body)));
        set_alarm(&site, true);
        for body in numbers(0..6) {
            cloud.state().deliver(message("down", body.repeat(1_000_000)));
        }
        cloud.open();
        wait_for(&site, "out", "pending", 0);
        assert_eq!(last_copies(cloud.state().bodies("up")), numbers(0..20));
        wait_for_error(&site, "in", "publishers are held");

        set_alarm(&site, false);
        wait_until("the acknowledgements", || cloud.state().queue.is_empty().then_some(()));
        let arrived = last_copies(at_site.bodies().iter().map(|body| body[..1].to_owned()).collect());
        if is_clean {
            assert!(arrived.starts_with(&numbers(0..4)), "{arrived:?}");
            assert!(
                wait_for_problem(&site, "bridge_refused")["detail"].to_string().contains("clean session")
            );
        } else {
            assert_eq!(arrived, numbers(0..6));
            assert_eq!(wait_for(&site, "in", "state", "running")["skipped"], 0);
        }
    }
}

#[test]
fn a_missing_acknowledgement_blocks_the_route_and_the_message_is_sent_again() {
    let site = start("");
    let cloud = Mock::new(|packet| if packet.body() == "1" { Reaction::Drop } else { Reaction::Accept });
    add_out(&site, "t", "t", &cloud.url("version=3.1.1&keep_alive=1"));
    let mut device = v5("").open(&site);
    numbers(0..3).iter().for_each(|body| device.publish(&message("t", body)));
    cloud.open();
    wait_for_error(&site, "out", "has not acknowledged a packet for 2 s");
    cloud.state().react = Box::new(|_| Reaction::Accept);
    assert_eq!(wait_for(&site, "out", "pending", 0)["skipped"], 0);
    assert_eq!(last_copies(cloud.state().bodies("t")), numbers(0..3));
    wait_for(&site, "out", "state", "running");
}

#[test]
fn a_route_that_is_replaced_to_limit_its_rate_sends_its_old_backlog_first() {
    let site = start("");
    let cloud = Mock::new(|_| Reaction::Accept);
    let mut device = v5("").open(&site);
    add_out(&site, "t", "t", &cloud.url(""));
    numbers(0..10).iter().for_each(|body| device.publish(&message("t", body)));
    site.admin().delete("/routes/out");
    add_out(&site, "t", "t", &cloud.url("rate_limit=20"));
    numbers(10..21).iter().for_each(|body| device.publish(&message("t", body)));
    let opened = Instant::now();
    cloud.open();
    wait_until("all messages", || (last_copies(cloud.state().bodies("t")).len() == 21).then_some(()));
    assert!(opened.elapsed() >= Duration::from_millis(500), "{:?}", opened.elapsed());
    assert_eq!(last_copies(cloud.state().bodies("t")), numbers(0..21));
}

#[test]
fn a_topic_ends_in_order_after_a_temporary_refusal() {
    let site = start("");
    let mut refusals = vec![Reaction::Refuse(0x97); 2];
    let cloud = Mock::new(move |packet| {
        if packet.body() == "old" { refusals.pop().unwrap_or(Reaction::Accept) } else { Reaction::Accept }
    });
    add_out(&site, "t.#", "t.#", &cloud.url(""));
    let mut device = v5("").open(&site);
    for (topic, body) in [("t/a", "old"), ("t/b", "other"), ("t/a", "new")] {
        device.publish(&message(topic, body).retained());
    }
    cloud.open();
    wait_for(&site, "out", "pending", 0);
    assert_eq!(cloud.state().bodies("t/a"), ["new", "old", "new"]);
    assert_eq!(cloud.state().bodies("t/b"), ["other"]);
    expect_log_line(&site, &["a bridge is blocked", "quota exceeded (reason code 0x97)"]);
}

#[test]
fn a_message_that_the_broker_will_never_accept_is_set_aside_and_the_others_cross() {
    for (reaction, cause) in [
        (Reaction::Refuse(0x95), "packet too large (reason code 0x95)"),
        (Reaction::Disconnect(0x90), "topic name invalid (reason code 0x90)"),
    ] {
        let site = start("");
        let cloud =
            Mock::new(move |packet| if packet.topic == "t/bad" { reaction } else { Reaction::Accept });
        // A clean session makes the route copy the retained messages, and so the bad one, at every connection.
        add_out(&site, "t.#", "t.#", &cloud.url("clean_session=true"));
        let mut device = v5("").open(&site);
        for (topic, body) in [("t/a", "0"), ("t/bad", "x"), ("t/a", "1"), ("t/a", "2")] {
            device.publish(&Packet { retain: topic == "t/bad", ..message(topic, body) });
        }
        cloud.open();
        wait_for(&site, "out", "pending", 0);
        assert_eq!(last_copies(cloud.state().bodies("t/a")), numbers(0..3));
        let problem = wait_for_problem(&site, "bridge_refused");
        assert!(problem["key"] == "t.bad" && problem["detail"].to_string().contains(cause), "{problem}");
        assert_eq!(refused(&site, "out"), ["x"]);
        wait_for(&site, "out", "state", "running");
    }
}

#[test]
fn a_connection_that_ends_for_another_reason_discards_nothing_and_names_the_message() {
    let site = start("");
    let mut reactions = vec![Reaction::Disconnect(0x97), Reaction::Disconnect(0x87), Reaction::Close];
    let cloud = Mock::new(move |_| reactions.pop().unwrap_or(Reaction::Accept));
    add_out(&site, "t", "t", &cloud.url(""));
    v5("").open(&site).publish(&message("t", "1"));
    cloud.open();
    assert_eq!(wait_for(&site, "out", "forwarded", 1)["skipped"], 0);
    expect_log_line(&site, &["quota exceeded (reason code 0x97); the unanswered message is for"]);
}

fn values(packets: Vec<Packet>) -> Vec<String> {
    packets.into_iter().map(|packet| format!("{} {}", packet.topic, packet.body())).collect()
}

#[test]
fn a_replayed_retained_message_does_not_replace_a_newer_one() {
    for (version, keeps_session) in [("3.1.1", true), ("5", false)] {
        let site = start("");
        let cloud = Mock::new(|_| Reaction::Accept);
        cloud.open();
        let url = cloud.url(&format!("version={version}"));
        add_in(&site, "t.#", "t.#", &url);
        add_out(&site, "t.#", "t.#", &url);
        let mut device = v5("").open(&site);
        for topic in ["t/door", "t/lamp", "t/mode"] {
            device.publish(&message(topic, "old").retained());
        }
        wait_for(&site, "out", "forwarded", 3);
        wait_for(&site, "out", "pending", 0);
        assert!(!site.log().contains("has lost a bridge's session"));

        // During the outage, the site changes one value and removes another, and the cloud changes the third.
        cloud.cut();
        wait_for(&site, "out", "state", "blocked");
        device.publish(&message("t/door", "new").retained());
        device.publish(&message("t/lamp", "").retained());
        cloud.state().retained.insert("t/mode".to_owned(), message("t/mode", "new").retained());
        cloud.state().has_session = keeps_session;
        let mut watcher = subscriber(&site, &v5(""), "t/#", 1 | NO_RETAINED);
        cloud.open();
        assert_eq!(next(&mut watcher), expected("t/mode", "new", 1, false));
        wait_for(&site, "out", "pending", 0);

        let newest = ["t/door new", "t/mode new"];
        assert_eq!(values(subscriber(&site, &v5(""), "t/#", 1).take_all()), newest, "{version}");
        assert_eq!(values(cloud.state().retained.values().cloned().collect()), newest, "{version}");
        assert_eq!(site.admin().get("/routes/in")["skipped"], 2, "{version}");
        assert_eq!(refused(&site, "in"), ["old", "old"], "{version}");

        cloud.state().deliver(message("t/door", "newest").retained());
        assert_eq!(watcher.take().body(), "newest");
        if keeps_session {
            assert!(!site.log().contains("has lost a bridge's session"));
        } else {
            expect_log_line(&site, &["WARN", "has lost a bridge's session"]);
        }
    }
}

#[test]
fn a_waiting_retained_message_does_not_replace_a_newer_one_of_the_remote_broker() {
    let site = start("");
    let cloud = Mock::new(|_| Reaction::Refuse(0x97));
    cloud.open();
    add_in(&site, "t.#", "t.#", &cloud.url(""));
    add_out(&site, "t.#", "t.#", &cloud.url(""));
    let mut device = v5("").open(&site);
    for (topic, body) in [("t/door", "site"), ("t/fan", "site"), ("t/lamp", "site"), ("t/mode", "")] {
        device.publish(&message(topic, body).retained());
    }
    wait_for_error(&site, "out", "quota exceeded");

    let change = |topic: &str, body: &str| {
        let packet = message(topic, body).retained();
        let mut state = cloud.state();
        if !body.is_empty() {
            state.retained.insert(topic.to_owned(), packet.clone());
        }
        state.deliver(packet);
    };
    let wait_for_acks =
        || wait_until("the acknowledgements", || cloud.state().queue.is_empty().then_some(()));
    for (topic, body) in [("t/door", "cloud"), ("t/lamp", ""), ("t/mode", "cloud")] {
        change(topic, body);
    }
    wait_for_acks();
    // The replaced change must not outrank this one in the next connection's replay.
    cloud.cut();
    change("t/door", "offline");
    cloud.state().react = Box::new(|_| Reaction::Accept);
    cloud.open();
    wait_for_acks();
    wait_for(&site, "out", "pending", 0);

    let newest = ["t/door offline", "t/fan site", "t/mode cloud"];
    assert_eq!(values(subscriber(&site, &v5(""), "t/#", 1).take_all()), newest);
    assert_eq!(values(cloud.state().retained.values().cloned().collect()), newest);
    assert_eq!(last_copies(cloud.state().bodies("t/door")), ["site"]);
}

#[test]
fn a_refused_will_is_named_with_its_cause() {
    let site = start("");
    let cloud = Mock::new(|_| Reaction::Accept);
    cloud.state().connack_code = 0x9a;
    cloud.open();
    add_out(&site, "t", "t", &cloud.url("state_topic=state"));
    wait_for_error(
        &site,
        "out",
        "retain not supported (reason code 0x9a); state_topic needs a retained will",
    );
}
