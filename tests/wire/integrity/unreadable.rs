//! A body that becomes unreadable while the server runs pauses delivery until it is readable again.

use std::fs;
use std::os::unix::fs::FileExt;

use harness::matrix::with_optional_listeners;
use harness::peers::mqtt;
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};

use super::{files, publish, publisher, text_event};

const BODIES: [&str; 3] = ["first", "needle!", "last"];

/// Flips a bit of the second message in place. A second call undoes it.
fn flip_bit(gateway: &Gateway) {
    let segment = files(&gateway.home().join("data"), "seg-").remove(0);
    let bytes = fs::read(&segment).expect("read file");
    let at = bytes.windows(6).position(|window| window == b"needle").expect("body should be stored") + 6;
    let file = fs::File::options().write(true).open(segment).expect("open file");
    file.write_all_at(&[bytes[at] ^ 1], at as u64).expect("write file");
}

fn wait_for_alarms(gateway: &Gateway, count: f64) {
    wait_until("the alarm gauge", || {
        (gateway.metric("framegate_storage_read_alarms") == count).then_some(())
    });
}

#[test]
fn a_queue_keeps_an_unreadable_message_and_resumes_in_order() {
    let gateway = Gateway::start();
    let mut amqp = publisher(&gateway, "/");
    amqp.declare("q");
    for body in BODIES {
        publish(&mut amqp, "", "q", body.as_bytes());
    }
    let gateway = gateway.kill_and_restart();
    flip_bit(&gateway);
    let mut amqp = publisher(&gateway, "/");
    assert_eq!(amqp.get("q").unwrap().1.body, b"first");
    assert!(amqp.get("q").is_none(), "a pull on a paused queue returns");
    wait_for_alarms(&gateway, 1.0);
    amqp.consume("q", "c", 0);
    flip_bit(&gateway);
    for body in &BODIES[1..] {
        assert_eq!(amqp.delivery().2.body, body.as_bytes());
    }
    wait_for_alarms(&gateway, 0.0);
    assert_eq!(gateway.log().matches("delivery is paused").count(), 1);
}

#[test]
fn subscriptions_and_groups_wait_at_an_unreadable_event() {
    let gateway = Gateway::start();
    for body in BODIES {
        gateway.http().publish("t", &text_event(body));
    }
    let gateway = gateway.kill_and_restart();
    flip_bit(&gateway);
    let queries = ["topic=t&lastEventId=earliest", "topic=t&group=g&from=earliest&ack=auto"];
    let streams = queries.map(|query| Sse::open(&gateway.address("http"), query, &[]));
    wait_for_alarms(&gateway, 2.0);
    flip_bit(&gateway);
    for mut stream in streams {
        for body in BODIES {
            assert_eq!(stream.next_event().json()["data"], body);
        }
    }
    wait_for_alarms(&gateway, 0.0);
}

#[test]
fn last_values_omit_an_unreadable_retained_message() {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default()));
    let mut device = mqtt::v5("").open(&gateway);
    for (index, body) in BODIES.iter().enumerate() {
        device.publish(&mqtt::message(&format!("t/{index}"), format!("{body:?}")).retained());
    }
    let gateway = gateway.kill_and_restart();
    for (bodies, alarms) in [(&["first", "last"][..], 1.0), (&BODIES[..], 0.0)] {
        flip_bit(&gateway);
        let mut stream = Sse::open(&gateway.address("http"), "topic=t.*&from=last_per_topic", &[]);
        for body in bodies {
            assert_eq!(stream.next_event().json()["data"], *body);
        }
        wait_for_alarms(&gateway, alarms);
    }
}
