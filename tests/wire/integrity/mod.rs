//! Damaged data directories and cursors.

mod cursors;
mod files;
mod migration;
mod unreadable;

use std::fs;
use std::path::{Path, PathBuf};

use harness::Gateway;
use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, args};
use serde_json::json;

/// An AMQP connection in confirm mode.
fn publisher(gateway: &Gateway, vhost: &str) -> Amqp {
    let mut amqp = Amqp::login(&gateway.address("amqp"), vhost);
    amqp.expect_method(CONNECTION_OPEN_OK);
    amqp.open(1);
    amqp.send_method(1, CONFIRM_SELECT, args().octet(0));
    amqp.expect_method(CONFIRM_SELECT_OK);
    amqp
}

/// Publishes a persistent message and waits for its confirm.
fn publish(amqp: &mut Amqp, exchange: &str, key: &str, body: &[u8]) {
    amqp.publish(1, exchange, key, 0, PERSISTENT, body);
    amqp.expect_method(BASIC_ACK);
}

fn text_event(text: &str) -> serde_json::Value {
    json!({"specversion": "1.0", "id": text, "source": "/t", "type": "t", "data": text})
}

fn stop(gateway: &mut Gateway) {
    gateway.terminate();
    assert!(gateway.wait().success());
}

/// The files of a directory whose names start with `prefix`, sorted.
fn files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("list directory").map(|entry| entry.expect("an entry"));
    let matching = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    let mut paths: Vec<PathBuf> = matching.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Replaces the directory `to` with a copy of `from`.
fn copy_dir(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir(to).expect("create directory");
    for path in files(from, "") {
        fs::copy(&path, to.join(path.file_name().expect("a file name"))).expect("copy file");
    }
}
