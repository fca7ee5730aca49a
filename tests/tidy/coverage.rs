//! Checks that the commands, fields, events, routes and codes that a page marks as tested are used by the wire
//! tests of that protocol. Only literals count, and only where the name is not a word in a sentence.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use crate::syntax::{Words, parse};
use crate::workspace::{files, root};

/// Returns the code spans in the first column of each table between `<!-- tested -->` and the next heading.
fn documented_names(page: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join("docs/protocols").join(page)).expect("page");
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

/// Returns the literals of the files whose path below `tests/` starts with one of `prefixes`.
fn literals(prefixes: &[&str]) -> Vec<String> {
    let mut literals = Vec::new();
    for path in files(&[".rs"]) {
        let Some(name) = path.strip_prefix(root().join("tests")).ok().and_then(|name| name.to_str()) else {
            continue;
        };
        if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            literals.extend(Words::of(&parse(name, &fs::read_to_string(&path).expect("source"))).literals);
        }
    }
    literals
}

/// Returns whether `literal` is `name`, or has it between punctuation, as JSON and URLs do.
fn uses(literal: &str, name: &str) -> bool {
    let is_prose = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | ' ');
    literal.match_indices(name).any(|(start, _)| {
        let extends_left = name.starts_with(is_prose) && literal[..start].ends_with(is_prose);
        let extends_right = name.ends_with(is_prose) && literal[start + name.len()..].starts_with(is_prose);
        !extends_left && !extends_right
    })
}

/// `at_least` guards against a change of the layout that would hide the names.
fn assert_tested(pages: &[&str], at_least: usize, literals: &[String]) {
    let names: BTreeSet<_> = pages.iter().flat_map(|page| documented_names(page)).collect();
    assert!(names.len() >= at_least, "{pages:?} document only {} names", names.len());
    let is_missing = |name: &&String| !literals.iter().any(|literal| uses(literal, name));
    let missing: Vec<_> = names.iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "{pages:?}: the tests of this protocol do not use {missing:?}");
}

#[test]
fn documented_messagex_names_are_tested() {
    let shared = ["wire/exchanges", "wire/shutdown", "wire/rules/arguments/protocols"];
    let tests = literals(&[&["wire/messagex", "harness/messagex"][..], &shared].concat());
    assert_tested(&["messagex.md"], 100, &tests);
}

#[test]
fn documented_cloudevents_names_are_tested() {
    let own = ["wire/cloudevents", "wire/sse", "wire/polling", "wire/groups", "wire/web", "wire/browsers"];
    let shared = ["wire/crossing/events", "wire/engines", "wire/flow_control", "wire/openapi"];
    let pages = ["cloudevents.md", "subscriptions.md", "websocket.md", "../guides/webhooks.md"];
    assert_tested(&pages, 110, &literals(&[&own[..], &shared].concat()));
}

#[test]
fn documented_bunqueue_names_are_tested() {
    let mut tests = literals(&["wire/bunqueue"]);
    // A wire test compares the server's event stream with this recording.
    let recording: Value =
        serde_json::from_str(include_str!("../vectors/bunqueue/21-sse.json")).expect("JSON");
    let recording = recording.to_string();
    tests.extend(recording.split("\\n").filter_map(|line| line.strip_prefix("event: ")).map(str::to_owned));
    assert_tested(&["bunqueue.md"], 60, &tests);
}

#[test]
fn documented_eventmesh_names_are_tested() {
    assert_tested(&["eventmesh.md"], 60, &literals(&["wire/eventmesh", "harness/eventmesh"]));
}

#[test]
fn a_name_counts_only_as_a_whole() {
    for literal in ["all", r#"{"all":[]}"#, "a=1&all=2"] {
        assert!(uses(literal, "all"), "{literal}");
    }
    for literal in ["call", "all_vhosts", "retry-all", "all messages arrive"] {
        assert!(!uses(literal, "all"), "{literal}");
    }
    assert!(uses("POST /events/publish?topic=t", "/events/publish"));
    assert!(!uses("/events/publish-batch", "/events/publish"));
}
