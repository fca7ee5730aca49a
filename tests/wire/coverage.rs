//! Checks that every command, alias, event, route and error code documented as tested appears in a wire test.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("workspace root").to_owned()
}

/// Returns the concatenated source of the other wire tests and their inputs.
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
    // The MessageX client checks deliveries itself, and the recording is replayed verbatim.
    for input in ["tests/harness/messagex.rs", "tests/vectors/bunqueue/21-sse.json"] {
        text.push_str(&fs::read_to_string(root().join(input)).expect("a file"));
    }
    text
}

/// Returns the code spans in the first column of each table between `<!-- tested -->` and the next heading.
fn documented_names(page: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join("docs").join(page)).expect("page");
    let mut names = BTreeSet::new();
    let mut tested = false;
    for line in text.lines() {
        tested = line == "<!-- tested -->" || (tested && !line.starts_with('#'));
        let Some(cell) = line.strip_prefix('|').and_then(|l| l.split('|').next()).filter(|_| tested) else {
            continue;
        };
        names.extend(cell.split('`').skip(1).step_by(2).map(str::to_owned));
    }
    names
}

/// Asserts that the wire tests mention every name that `pages` document as tested. `at_least` guards against
/// a change of their layout that would hide the names.
fn assert_pages_are_tested(pages: &[&str], at_least: usize) {
    let tests = wire_tests();
    let names: BTreeSet<_> = pages.iter().flat_map(|page| documented_names(page)).collect();
    assert!(names.len() >= at_least, "{pages:?} document only {} names", names.len());
    let missing: Vec<_> = names.iter().filter(|name| !tests.contains(name.as_str())).collect();
    assert!(missing.is_empty(), "{pages:?}: no wire test mentions {missing:?}");
}

#[test]
fn documented_messagex_names_are_tested() {
    assert_pages_are_tested(&["messagex.md"], 65);
}

#[test]
fn documented_cloudevents_names_are_tested() {
    assert_pages_are_tested(&["cloudevents.md", "subscriptions.md", "websocket.md", "webhooks.md"], 40);
}

#[test]
fn documented_bunqueue_names_are_tested() {
    assert_pages_are_tested(&["bunqueue.md"], 60);
}

#[test]
fn documented_eventmesh_names_are_tested() {
    assert_pages_are_tested(&["eventmesh.md"], 40);
}
