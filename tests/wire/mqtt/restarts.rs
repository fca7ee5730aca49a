//! What survives `kill -9`, a graceful stop, compaction, a backup, and a later release.

use std::fs;
use std::path::Path;

use harness::gateway::run;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::*;
use harness::{Gateway, Options, wait_until};

use super::stream::Stream;
use super::{NONE, start, subscriber};
use crate::releases::data;
use crate::releases::recordings::V0_1_1;

const COMPACTING: &str = "storage.segment_bytes = 65536\nlimits.snapshot_every_ms = 50\n";

#[test]
fn kill_at_each_step_of_an_exchange_loses_and_repeats_nothing() {
    let mut gateway = start("");
    let mut streams = [1, 2].map(|qos| Stream::new(&gateway, qos, 0));
    // After PUBLISH: the publisher's PUBREC and PUBCOMP, and the subscriber's PUBLISH and PUBREL.
    for steps in ["", "p", "pp", "ps", "pss", "pps", "ppss"] {
        let _clients = streams.each_mut().map(|stream| {
            let [mut publisher, mut subscriber] = stream.resume(&gateway);
            stream.publish(&mut publisher);
            for step in steps.chars() {
                match step {
                    'p' => stream.step_publisher(&mut publisher),
                    _ => stream.step_subscriber(&mut subscriber),
                };
            }
            (publisher, subscriber)
        });
        gateway = gateway.kill_and_restart();
        streams.iter_mut().for_each(|stream| stream.finish(&gateway));
    }
}

#[test]
fn streams_are_complete_through_random_kills() {
    let number =
        |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect(name));
    let seed: u64 = number("MQTT_SEED", 1);
    let rounds: u64 = number("KILL_ROUNDS", 10);
    let mut gateway = start(COMPACTING);
    let mut streams = [1, 2].map(|qos| Stream::new(&gateway, qos, seed));
    for _ in 0..rounds {
        // The first connections break without a kill, and the second are taken over.
        streams.iter_mut().for_each(|stream| drop(stream.run(&gateway)));
        let _clients = [(); 2].map(|()| streams.each_mut().map(|stream| stream.run(&gateway)));
        assert_eq!(gateway.metric("framegate_invariant_violations_total"), 0.0);
        gateway = gateway.kill_and_restart();
    }
    streams.iter_mut().for_each(|stream| stream.finish(&gateway));
}

#[test]
fn kill_does_not_revive_the_unsent_messages_of_an_ended_subscription() {
    let gateway = start("");
    let connect = v5("c").stored().with_number(RECEIVE_MAX, 1);
    let mut publisher = v5("").open(&gateway);
    let mut client = subscriber(&gateway, &connect, "t", 1);
    ["sent", "unsent"].iter().for_each(|body| publisher.publish(&message("t", body).with_qos(2)));
    client.expect(PUBLISH);
    client.unsubscribe("t");
    let gateway = gateway.kill_and_restart();
    assert_eq!(connect.resume(&gateway).bodies(), ["sent"]);
}

#[test]
fn message_that_waits_for_its_repeat_keeps_its_qos() {
    for (before, after, is_killed) in [(2, 1, false), (2, 0, true), (1, 2, true)] {
        let mut gateway = start("");
        let connect = v5("c").stored();
        let mut publisher = v5("").open(&gateway);
        let mut client = subscriber(&gateway, &connect, "t", before);
        ["a", "b"].iter().for_each(|body| publisher.publish(&message("t", body).with_qos(2)));
        let repeats = [(); 2].map(|()| Packet { dup: true, ..client.expect(PUBLISH) });
        client.disconnect();

        let connect = connect.with_number(RECEIVE_MAX, 1);
        let mut client = subscriber(&gateway, &connect, "t", after);
        if is_killed {
            gateway = gateway.kill_and_restart();
            client = connect.resume(&gateway);
        }
        assert_eq!([client.take(), client.take()], repeats, "from QoS {before} to {after}");
    }
}

fn state() -> Packet {
    message("state/on", "retained").retained().with_text(CONTENT_TYPE, "text/plain").with_pair("unit", "K")
}

/// Stores one of everything, and returns the clients that are still connected.
fn populate(gateway: &Gateway) -> Vec<Mqtt> {
    let forever = |id| v5(id).expiring(u32::MAX);
    subscriber(gateway, &v3("watcher").stored(), "wills/#", 1).disconnect();
    subscriber(gateway, &forever("member"), "$share/g/jobs/+", 1).disconnect();
    let mut device = forever("device").open(gateway);
    device.try_subscribe(&[("commands/+", 2 | NO_LOCAL)], &[(SUBSCRIPTION_ID, Value::Number(7))]);
    device.subscribe("ended", 1);
    device.unsubscribe("ended");

    let mut publisher = forever("publisher").open(gateway);
    for sent in [
        message("commands/1", "released").with_qos(2),
        message("commands/2", "sent").with_qos(2),
        message("jobs/1", "job"),
        state(),
        message("state/off", "cleared").retained(),
        message("state/off", "").retained(),
        message("state/qos0", "transient").retained().with_qos(0),
        message("state/timed", "expiring").retained().with_number(MESSAGE_EXPIRY, u32::MAX),
    ] {
        publisher.publish(&sent);
    }
    publisher.send(&message("commands/3", "unreleased").with_qos(2).with_id(9));
    publisher.expect_reply(PUBREC, 9);
    let first = device.expect(PUBLISH);
    device.ack(PUBREC, first.id);
    device.expect_reply(PUBREL, first.id);

    let wills = [
        v3("clean").with_will(message("wills/clean", "gone").retained()),
        forever("stored").with_will(message("wills/stored", "gone")),
        forever("delayed").with_will(message("wills/delayed", "gone").with_number(WILL_DELAY, u32::MAX)),
    ];
    forever("polite").with_will(message("wills/polite", "gone")).open(gateway).disconnect();
    wills.iter().map(|connect| connect.open(gateway)).chain([device, publisher]).collect()
}

/// Checks a server that has started on the data of [`populate`].
fn assert_populated(gateway: &Gateway) {
    let topics = |messages: Vec<Packet>| {
        let mut topics: Vec<_> = messages.into_iter().map(|message| message.topic).collect();
        topics.sort();
        topics
    };
    let mut watcher = v3("watcher").stored().resume(gateway);
    assert_eq!(topics(vec![watcher.take(), watcher.take()]), ["wills/clean", "wills/stored"]);
    assert_eq!(watcher.bodies(), NONE);
    assert!(!v5("clean").stored().open(gateway).connack.session_present);
    v5("delayed").open(gateway).disconnect();
    // A restored will is routed only after its body has been read.
    assert_eq!(watcher.take().topic, "wills/delayed");
    assert_eq!(watcher.bodies(), NONE);

    let retained = subscriber(gateway, &v5(""), "#", 1).take_all();
    assert_eq!(retained[0].clone().with_id(1), state());
    assert_eq!((retained[1].qos, retained[2].numbers(MESSAGE_EXPIRY).len()), (0, 1));
    assert_eq!(topics(retained), ["state/on", "state/qos0", "state/timed", "wills/clean"]);

    let mut publisher = v5("publisher").stored().resume(gateway);
    publisher.publish(&Packet { dup: true, ..message("commands/3", "unreleased").with_qos(2).with_id(9) });
    ["commands/4", "jobs/2", "ended"].iter().for_each(|topic| publisher.publish(&message(topic, "new")));
    let mut member = v5("member").stored().resume(gateway);
    assert_eq!([(); 2].map(|()| member.take().body()), ["job", "new"]);

    let mut device = v5("device").stored().resume(gateway);
    assert_eq!(device.expect(PUBREL).id, 1);
    device.ack(PUBCOMP, 1);
    device.publish(&message("commands/5", "own"));
    let commands = device.take_all();
    assert!(commands.iter().all(|command| command.numbers(SUBSCRIPTION_ID) == [7]), "{commands:?}");
    let commands: Vec<_> = commands.iter().map(|m| (m.body(), m.qos, m.dup.then_some(m.id))).collect();
    let expected = [("sent", 2, Some(2)), ("unreleased", 2, Some(3)), ("new", 1, None)];
    assert_eq!(commands, expected.map(|(body, qos, repeated_id)| (body.to_owned(), qos, repeated_id)));
    assert_eq!(gateway.metric("framegate_invariant_violations_total"), 0.0);
}

#[test]
fn everything_survives_kills() {
    let gateway = start("");
    let _clients = populate(&gateway);
    assert_populated(&gateway.kill_and_restart().kill_and_restart());
}

#[test]
fn graceful_stop_tells_the_clients_and_publishes_their_wills() {
    let gateway = start("");
    let clients = populate(&gateway);
    let gateway = std::thread::scope(|scope| {
        let codes = scope.spawn(|| clients.into_iter().map(|mut c| c.closed().code).collect::<Vec<_>>());
        let gateway = gateway.restart();
        assert_eq!(codes.join().expect("no panic"), [0, 0x8b, 0x8b, 0x8b, 0x8b]);
        gateway
    });
    assert_populated(&gateway);
}

#[test]
fn everything_survives_snapshots_and_compaction() {
    let gateway = start(COMPACTING);
    let _clients = populate(&gateway);
    let first_segment = gateway.home().join("data/seg-00000000000000000001.log");
    assert!(first_segment.exists());
    // Each later segment keeps a little more than the first, so compaction selects that one.
    let mut filler = v5("").open(&gateway);
    let mut topics = vec!["filler".to_owned()];
    (0..8).for_each(|_| filler.publish(&message("filler", [b'x'; 10_000]).retained()));
    wait_until("the first segment to be recycled", || {
        let kept = format!("filler/{}", topics.len());
        for topic in [kept.as_str(), "filler", "filler", "filler"] {
            filler.publish(&message(topic, [b'x'; 10_000]).retained());
        }
        topics.push(kept);
        (!first_segment.exists()).then_some(())
    });
    topics.iter().for_each(|topic| filler.publish(&message(topic, "").retained()));
    assert_populated(&gateway.kill_and_restart());
}

#[test]
fn everything_is_in_a_backup() {
    let mut gateway = start("");
    let _clients = populate(&gateway);
    let command = |gateway: &Gateway, args: &[&str]| {
        let (code, _, error) = run(args, &[], gateway.home());
        assert_eq!(code, Some(0), "{error}");
    };
    command(&gateway, &["backup", "backup.fgb", "--url", &gateway.address("http")]);
    gateway.kill();
    fs::remove_dir_all(gateway.home().join("data")).expect("a data directory");
    command(&gateway, &["restore", "backup.fgb", "--data-dir", "data"]);
    assert_populated(&gateway.kill_and_restart());
}

/// The fixture is the data of a server that was killed after [`populate`]. `MQTT_FIXTURE_WRITE` names a new
/// directory, in which this records the current format instead.
#[test]
fn session_format_1_keeps_its_meaning() {
    let fixture = V0_1_1.path("../formats/sessions");
    let options = with_optional_listeners(Options::default());
    if let Some(target) = std::env::var_os("MQTT_FIXTURE_WRITE") {
        let mut gateway = Gateway::start_with(options);
        let _clients = populate(&gateway);
        gateway.kill();
        return pack(&gateway.home().join("data"), Path::new(&target));
    }
    let gateway = data::with_directory(options, |data| data::unpack_directory(&fixture, data));
    assert_populated(&gateway.kill_and_restart());
}

/// Stores each file as one chunk of [`data::expand`].
fn pack(directory: &Path, target: &Path) {
    fs::create_dir(target).expect("a new directory");
    for entry in fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry")) {
        let content = fs::read(entry.path()).expect("a file");
        let len = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let head = [len, content.len() - len].map(|count| (count as u32).to_le_bytes()).concat();
        let path = target.join(format!("{}.sparse", entry.file_name().display()));
        fs::write(path, [&head, &content[..len]].concat()).expect("a fixture file");
    }
}
