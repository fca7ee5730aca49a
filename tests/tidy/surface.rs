//! Checks that few public items are hidden, that none is kept under an old name, and that the visible ones suffice for a protocol.

use regex_lite::Regex;

use crate::conventions::sources;
use crate::syntax::{Words, parse};
use crate::workspace::packages;

const HIDDEN_MAX: usize = 29;

const HIDDEN: &str = r"^\s*#!?\[.*\bdoc\((.*, )?hidden\b";
const OLD_NAME: &str = r"^\s*(#!?\[(deprecated|.*\bdoc\((.*, )?alias)|(pub\S* )?mod compat)\b";

/// Returns the lines of Rust source that match `pattern`, with their files.
fn matching_lines(pattern: &str) -> Vec<String> {
    let pattern = Regex::new(pattern).expect("regex");
    let mut found = Vec::new();
    for (name, source) in sources() {
        // The regular expression is slow, and few lines are candidates.
        let candidates = source.lines().filter(|line| line.contains('#') || line.contains("mod "));
        found.extend(candidates.filter(|line| pattern.is_match(line)).map(|line| format!("{name}: {line}")));
    }
    found
}

#[test]
fn few_items_are_hidden() {
    let hidden = matching_lines(HIDDEN);
    assert!(hidden.len() <= HIDDEN_MAX, "make some private, or export them from `internal`: {hidden:#?}");
}

#[test]
fn no_item_is_kept_under_an_old_name() {
    let found = matching_lines(OLD_NAME);
    assert!(found.is_empty(), "rename or delete these items, and update their users: {found:#?}");
}

#[test]
fn attributes_and_modules_are_found_but_not_comments() {
    for (pattern, line, is_found) in [
        (HIDDEN, concat!("    #[doc", "(hidden)]"), true),
        (HIDDEN, "/// The doc is hidden.", false),
        (OLD_NAME, concat!("#[depre", "cated(note = \"use `b`\")]"), true),
        (OLD_NAME, concat!("#[doc", "(alias = \"b\")]"), true),
        (OLD_NAME, concat!("pub(crate) mod ", "compat;"), true),
        (OLD_NAME, "mod compatibility;", false),
        (OLD_NAME, "#[serde(alias = \"b\")]", false),
    ] {
        assert_eq!(Regex::new(pattern).expect("regex").is_match(line), is_found, "{line}");
    }
}

/// `adaptors/socket` shows what a plugin from outside the repository can do.
#[test]
fn the_socket_protocol_uses_only_the_public_plugin_api() {
    let packages = packages();
    let socket = packages.values().find(|package| package.name == "framegate-socket").expect("the crate");
    let own = socket.dependencies.iter().filter(|name| name.starts_with("framegate"));
    assert_eq!(Vec::from_iter(own), ["framegate-adaptor-api"]);

    let files = Vec::from_iter(sources().filter(|(name, _)| name.starts_with("adaptors/socket/src/")));
    assert!(!files.is_empty());
    for (name, source) in files {
        let Words { identifiers, .. } = Words::of(&parse(&name, &source));
        // The hidden methods of `Protocol` are out of reach as long as the macro builds it.
        for hidden in ["internal", "Protocol"] {
            assert!(!identifiers.iter().any(|word| word == hidden), "{name} uses `{hidden}`");
        }
    }
}
