//! The check of the checks: every command, alias, event, route and error code in the documents' tables is named by a
//! wire test.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests lies in the workspace").to_owned()
}

/// The text of every wire test but this one, and of what they read.
pub(crate) fn wire_tests() -> String {
    let mut paths = vec![root().join("tests/wire")];
    let mut text = String::new();
    while let Some(path) = paths.pop() {
        // `access` and `compat` list every route, so they would satisfy the check by themselves.
        if ["coverage.rs", "access", "compat"].iter().any(|name| path.ends_with(name)) {
            continue;
        }
        if path.is_dir() {
            paths.extend(fs::read_dir(path).expect("wire tests").flatten().map(|entry| entry.path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text.push_str(&fs::read_to_string(path).expect("source"));
        }
    }
    // the client that checks deliveries, and a recording that is replayed word by word
    for read in ["tests/harness/messagex.rs", "tests/vectors/bunqueue/21-sse.json"] {
        text.push_str(&fs::read_to_string(root().join(read)).expect("a file"));
    }
    text
}

/// The words in code quotes in the first column of every table under a heading marked `(tested)`.
fn documented(page: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join("docs").join(page)).expect("page");
    let mut words = BTreeSet::new();
    let mut tested = false;
    for line in text.lines() {
        if line.starts_with('#') {
            tested = line.ends_with("(tested)");
        }
        let Some(cell) = line.strip_prefix('|').and_then(|l| l.split('|').next()).filter(|_| tested) else {
            continue;
        };
        words.extend(cell.split('`').skip(1).step_by(2).map(str::to_owned));
    }
    words
}

fn check(page: &str, at_least: usize) {
    let tests = wire_tests();
    let words = documented(page);
    assert!(words.len() >= at_least, "{page} documents only {} words", words.len());
    let missing: Vec<_> = words.iter().filter(|w| !tests.contains(w.as_str())).collect();
    assert!(missing.is_empty(), "{page}: no wire test names {missing:?}");
}

#[test]
fn every_word_of_the_messagex_tables_is_named_by_a_wire_test() {
    check("messagex.md", 65);
}

#[test]
fn every_word_of_the_cloudevents_tables_is_named_by_a_wire_test() {
    check("cloudevents.md", 40);
}

#[test]
fn every_name_of_bunqueue_news_is_named_by_a_wire_test() {
    check("bunqueue.md", 60);
}

#[test]
fn every_word_of_the_eventmesh_tables_is_named_by_a_wire_test() {
    check("eventmesh.md", 40);
}
