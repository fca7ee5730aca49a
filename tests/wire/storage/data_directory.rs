//! Operating a data directory: `inspect`, `repair`, space reclamation and shutdown on a full disk.

use std::fs;
use std::path::{Path, PathBuf};

use harness::amqp_spec::*;
use harness::gateway::run;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

/// A message of this size is stored in a separate file.
const LARGE_BYTES: usize = 1 << 20;

fn inspect(dir: &Path, home: &Path) -> Value {
    let (code, out, err) = run(&["inspect", "--json", dir.to_str().expect("a UTF-8 path")], &[], home);
    assert_eq!(code, Some(0), "{err}");
    serde_json::from_str(&out).expect("valid JSON")
}

#[test]
fn inspect_works_with_and_without_a_running_server() {
    let limits = "[limits]\nsnapshot_every_ms = 20\n";
    let mut gateway = Gateway::start_with(Options::default().config(limits));
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    for n in 0..20 {
        client.publish("q", &json!(n));
    }
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.send_method(1, CONFIRM_SELECT, args().octet(0));
    amqp.expect_method(CONFIRM_SELECT_OK);
    amqp.declare("large");
    amqp.publish(1, "", "large", 0, PERSISTENT, &vec![b'x'; LARGE_BYTES]);
    amqp.expect_method(BASIC_ACK);
    wait_until("a snapshot", || (gateway.metric("framegate_snapshots_total") >= 1.0).then_some(()));
    assert!(gateway.metric("framegate_snapshot_age_seconds") >= 0.0);
    let data = gateway.home().join("data");
    let home = gateway.home().to_owned();
    for running in [true, false] {
        if !running {
            gateway.kill();
        }
        let report = inspect(&data, &home);
        let queue = report["queues"].as_array().expect("queues").iter().find(|q| q["name"] == "q");
        assert_eq!(queue.expect("the queue")["messages"], 20, "running {running}: {report}");
        assert!(report["snapshot"]["age_seconds"].as_f64().is_some(), "{report}");
        assert!(report["live_bytes"].as_u64().expect("a number") > 0);
        assert!(!report["segments"].as_array().expect("segments").is_empty());
        let bodies = report["bodies"].as_array().expect("bodies");
        assert_eq!(bodies.len(), 1, "{report}");
        assert!(bodies[0]["live_bytes"].as_u64().expect("a number") > LARGE_BYTES as u64, "{report}");
    }
    let (code, text, _) = run(&["inspect", data.to_str().expect("a UTF-8 path")], &[], &home);
    assert_eq!(code, Some(0));
    assert!(text.contains("queue      / q 20 messages"), "{text}");
    assert!(text.contains("\nbody       body-"), "{text}");
    let (code, _, err) = run(&["inspect", "nowhere"], &[], &home);
    assert_eq!(code, Some(2), "{err}");
    assert!(err.contains("nowhere"), "{err}");
}

/// Flips a bit of a message's body in the log.
fn damage(data: &Path, body: &str) -> PathBuf {
    for entry in fs::read_dir(data).expect("directory") {
        let path = entry.expect("entry").path();
        let mut bytes = fs::read(&path).expect("file");
        let position = bytes.windows(body.len()).position(|window| window == body.as_bytes());
        if let Some(offset) = position.filter(|_| path.to_string_lossy().ends_with(".log")) {
            bytes[offset] ^= 1;
            fs::write(&path, bytes).expect("write");
            return path;
        }
    }
    panic!("{body} not found in any segment");
}

#[test]
fn corruption_error_suggests_a_repair_command_that_recovers_the_rest() {
    let mut gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    for n in 0..10 {
        client.publish("q", &json!(format!("needle-{n}")));
    }
    gateway.kill();
    let home = gateway.home().to_owned();
    let data = home.join("data");
    let file = damage(&data, "needle-4");
    let args = ["--data-dir", data.to_str().expect("a UTF-8 path"), "--listen", "http=127.0.0.1:0"];
    let (code, _, err) = run(&args, &[], &home);
    assert_eq!(code, Some(70), "{err}");
    let command = format!("framegate repair {0} {0}-repaired", data.display());
    for expected_text in
        [file.to_str().expect("a UTF-8 path"), "at byte ", "records from there on are lost", &command]
    {
        assert!(err.contains(expected_text), "{expected_text} is not in: {err}");
    }
    // Run the command exactly as suggested.
    let repair_args: Vec<&str> = command.split(' ').skip(1).collect();
    let (code, out, err) = run(&repair_args, &[], &home);
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("lost: ") && out.contains("1 records from "), "{out}");
    assert!(
        out.contains(&format!("framegate --data-dir {}-repaired --config FILE", data.display())),
        "{out}"
    );
    let (code, _, err) = run(&repair_args, &[], &home);
    assert_eq!(code, Some(2), "{err}");
    assert!(err.contains("not empty"), "{err}");
    fs::rename(&data, home.join("damaged")).expect("rename directory");
    fs::rename(home.join("data-repaired"), &data).expect("rename directory");
    let gateway = gateway.kill_and_restart();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let mut recovered = Vec::new();
    while let Some(message) = client.get("q") {
        recovered.push(message["body"].as_str().expect("a string").to_owned());
    }
    let expected: Vec<String> = (0..10).filter(|n| *n != 4).map(|n| format!("needle-{n}")).collect();
    assert_eq!(recovered, expected);
}

#[test]
fn draining_shrinks_the_log_below_three_segments() {
    const SEGMENT_BYTES: u64 = 1 << 20;
    let config = format!("[storage]\nsegment_bytes = {SEGMENT_BYTES}\n[limits]\nsnapshot_every_ms = 200\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    let body = json!("x".repeat(64 << 10));
    for _ in 0..200 {
        client.publish("q", &body);
    }
    let disk = || gateway.metric("framegate_storage_disk_bytes");
    assert!(disk() > 12.0 * SEGMENT_BYTES as f64, "{} bytes", disk());
    while client.get("q").is_some() {}
    wait_until("disk space to be reclaimed", || (disk() < 3.0 * SEGMENT_BYTES as f64).then_some(()));
}

#[test]
fn shutdown_on_a_full_disk_does_not_hang() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let fault_file = dir.path().join("full");
    let faults = format!("full-when={}", fault_file.display());
    let options = Options::default().env("FRAMEGATE_FAULTS", &faults).config("[limits]\nstop_full_ms = 50\n");
    let mut gateway = Gateway::start_with(options);
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    client.publish("q", &json!("safe"));
    fs::write(&fault_file, "").expect("enable fault");
    let _ =
        client.try_send("PUBLISH", json!({"routingKey": "q", "body": "never confirmed", "persistent": true}));
    gateway.terminate();
    let status = gateway.wait();
    assert!(!status.success(), "unwritten data must cause a failure exit code");
    fs::remove_file(&fault_file).expect("disable fault");
    let gateway = gateway.kill_and_restart();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    assert_eq!(client.get("q").expect("recovered message")["body"], "safe");
}
