//! A directory written by the `repair` of release 0.1.0 opens without another repair.
//!
//! The fixture is that command's output. Its snapshots refer to ten messages of queue `q`, four of which
//! were lost: inside a segment, at the end of a segment, with a whole segment, and with a body file.

use std::fs;
use std::path::Path;

use harness::Gateway;
use harness::gateway::run;

use super::{copy_dir, files, publish, publisher, stop};

/// Returns a stopped server whose data directory is a copy of the fixture.
fn with_fixture() -> Gateway {
    let mut gateway = Gateway::start();
    gateway.kill();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("wire/integrity/repaired-0.1.0");
    copy_dir(&fixture, &gateway.home().join("data"));
    gateway
}

#[track_caller]
fn assert_inspect_exits_with(gateway: &Gateway, expected: i32) {
    let (code, _, error) = run(&["inspect", "data"], &[], gateway.home());
    assert_eq!(code, Some(expected), "{error}");
}

#[test]
fn intact_messages_are_delivered_after_the_migration() {
    let gateway = with_fixture();
    assert_inspect_exits_with(&gateway, 0);
    // Simulate a crash during an earlier migration attempt.
    fs::write(gateway.home().join("data/DISCARDED"), b"torn").unwrap();
    // The second start depends on what the first one recorded.
    let gateway = gateway.kill_and_restart().kill_and_restart();
    assert!(gateway.log().contains("body file was lost"));
    let mut amqp = publisher(&gateway, "/");
    amqp.consume("q", "c", 0);
    for n in 1..=6 {
        assert_eq!(amqp.delivery().2.body, format!("kept-{n}").as_bytes());
    }
}

#[test]
fn missing_segment_is_still_detected() {
    let gateway = with_fixture();
    fs::remove_file(&files(&gateway.home().join("data"), "seg-")[0]).unwrap();
    assert_inspect_exits_with(&gateway, 70);
}

#[test]
fn body_file_lost_after_the_migration_is_detected() {
    let mut gateway = with_fixture().kill_and_restart();
    publish(&mut publisher(&gateway, "/"), "", "q", &vec![1; 1 << 20]);
    stop(&mut gateway);
    fs::remove_file(&files(&gateway.home().join("data"), "body-")[0]).unwrap();
    assert_inspect_exits_with(&gateway, 70);
}
