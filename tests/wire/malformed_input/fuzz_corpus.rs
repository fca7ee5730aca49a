//! Replays the committed corpus through the fuzz targets.

#[expect(unreachable_pub, reason = "the module is also the library of the fuzz package")]
#[path = "../../fuzz/src/lib.rs"]
mod targets;

use std::fs;
use std::path::Path;

/// Runs each input of a target's corpus. It must be accepted, or rejected if its name is `invalid-*`.
fn replay(target: &str, run: fn(&[u8]) -> bool) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target);
    let mut has_valid_input = false;
    for entry in fs::read_dir(dir).expect("list corpus") {
        let entry = entry.expect("read directory entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        println!("replaying {name}");
        let accepted = run(&fs::read(entry.path()).expect("read input"));
        assert_eq!(accepted, !name.starts_with("invalid-"), "{target}/{name}");
        has_valid_input |= accepted;
    }
    assert!(has_valid_input, "the corpus of {target} has no valid input");
}

#[test]
fn codecs_corpus_replays() {
    replay("codecs", targets::codecs::run);
}

#[test]
fn expressions_corpus_replays() {
    replay("expressions", targets::expressions::run);
}

#[test]
fn sessions_corpus_replays() {
    replay("sessions", targets::gateway::run);
}

#[test]
fn mqtt_corpus_replays() {
    replay("mqtt", targets::gateway::run);
}

#[test]
fn http_corpus_replays() {
    replay("http", targets::gateway::run);
}

#[test]
fn socket_corpus_replays() {
    replay("socket", targets::socket::run);
}

#[test]
fn records_corpus_replays() {
    replay("records", targets::records::run);
}

#[test]
fn journal_corpus_replays() {
    replay("journal", targets::journal::run);
}
