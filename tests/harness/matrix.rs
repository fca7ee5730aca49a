//! The protocol matrix: sends messages from every publisher transport to every consumer transport.
//!
//! It runs against a single server and through a standby.

use std::collections::BTreeSet;

use crate::gateway::Metrics;
use crate::peers::{PreservedParts, Sample, peers};
use crate::{Gateway, Options, pusher};

/// Enables the listeners of MQTT and STOMP, which are off by default.
#[must_use]
pub fn with_optional_listeners(mut options: Options) -> Options {
    options.args.extend(["--listen", "mqtt=127.0.0.1:0", "--listen", "stomp=127.0.0.1:0"].map(str::to_owned));
    options
}

/// Adds what [`check_all_pairs`] needs: every protocol's listener, and counters of the conversions.
#[must_use]
pub fn for_matrix(options: Options) -> Options {
    with_optional_listeners(options)
        .config(&pusher::options("topic_prefix = ''\n").config)
        .env("COUNT_CONVERSIONS", "1")
}

fn samples(tag: &str) -> Vec<Sample> {
    let sample = |n: u32, content_type: &str, data: &[u8]| Sample {
        id: format!("{tag}-{n}"),
        kind: "com.example.matrix".to_owned(),
        content_type: content_type.to_owned(),
        data: data.to_vec(),
    };
    vec![
        sample(1, "application/json", br#"{"n":12345678901234567890,"text":"\u20ac","list":[1,2.50,null]}"#),
        sample(2, "text/plain", "plain \u{20ac} text\nwith lines\r\n".as_bytes()),
        sample(3, "application/octet-stream", &[0, 1, 2, 0xff, 0xfe, 0x80, 10, 13]),
        sample(4, "application/json", br#""a string""#),
        sample(5, "text/plain", b""),
        sample(6, "text/plain", b"one line of text"),
    ]
}

/// Returns how many messages the adaptors of `protocol` have converted in `direction`.
#[must_use]
pub fn conversions(metrics: &Metrics, protocol: &str, direction: &str) -> usize {
    let count =
        |adaptor: &str| metrics.sum(&format!("framegate_conversions_{adaptor}_{direction}_total")) as usize;
    match protocol {
        "eventmesh" => count("meshmessage") + count("cloudevents"),
        _ => count(protocol),
    }
}

/// Sends messages from every publisher to every consumer, both connected to `gateway`.
///
/// Also checks that it and `owner`, started with [`for_matrix`], convert each exactly once in each direction.
pub fn check_all_pairs(gateway: &Gateway, owner: &Gateway) {
    let read = || (owner.metrics(), (gateway.pid() != owner.pid()).then(|| gateway.metrics()));
    let total = |(owner, standby): &(Metrics, Option<Metrics>), protocol: &str, direction: &str| {
        // A standby serves the publishers and subscribers of these protocols itself.
        let standby = standby.as_ref().filter(|_| matches!(protocol, "cloudevents" | "pusher"));
        conversions(owner, protocol, direction) + standby.map_or(0, |it| conversions(it, protocol, direction))
    };
    let mut miscounted = BTreeSet::new();
    let mut checked = 0;
    for (i, publisher) in peers().into_iter().enumerate() {
        let Some(publish) = publisher.publish else { continue };
        for (j, consumer) in peers().into_iter().enumerate() {
            let Some(subscribe) = consumer.subscribe else { continue };
            let topic = format!("matrix.{i}.{j}");
            let mut subscription = subscribe(gateway, &topic);
            let preserved = [publisher.preserves, consumer.preserves];
            let only_lines = preserved.contains(&PreservedParts::LineOfText);
            let only_text = preserved.contains(&PreservedParts::TypeAndText);
            let before = read();
            let mut samples = samples(&topic);
            samples.retain(|sample| !only_lines || sample.is_line());
            samples.retain(|sample| !only_text || std::str::from_utf8(&sample.data).is_ok());
            let sent = samples.len();
            for sample in samples {
                publish(gateway, &topic, &sample);
                let mut received = subscription.next();
                if only_text {
                    // Such a transport has no id to compare.
                    received.id.clone_from(&sample.id);
                }
                let pair = format!(
                    "{} {} -> {} {}",
                    publisher.protocol, publisher.transport, consumer.protocol, consumer.transport
                );
                if only_lines {
                    assert_eq!(received.data, sample.data, "{pair}");
                } else if sample.data.is_empty() {
                    assert_eq!((&received.id, &received.kind), (&sample.id, &sample.kind), "{pair}");
                } else {
                    assert!(received.matches(&sample), "{pair}: sent {sample:?}, got {received:?}");
                }
                checked += 1;
            }
            let after = read();
            for (peer, direction) in [(&publisher, "inbound"), (&consumer, "outbound")] {
                let counted =
                    total(&after, peer.protocol, direction) - total(&before, peer.protocol, direction);
                if counted != sent {
                    miscounted.insert(format!(
                        "{} {} {direction}: {counted} of {sent}",
                        peer.protocol, peer.transport
                    ));
                }
            }
        }
    }
    println!("matrix: {checked} messages crossed");
    // The lower bound detects transports that have dropped out of the generated list.
    assert!(checked >= 125);
    assert!(miscounted.is_empty(), "unexpected conversion counts: {miscounted:#?}");
}
