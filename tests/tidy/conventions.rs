//! Checks conventions of the Rust source: one value for each `let`, few registries, and one place for a protocol's registrations.

use std::fs;

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use regex_lite::Regex;

use crate::syntax::{Words, is_test_file, parse, remove_tests};
use crate::workspace::{files, root};

/// Returns the path, relative to the workspace, and the text of each Rust file.
pub(crate) fn sources() -> impl Iterator<Item = (String, String)> {
    files(&[".rs"]).into_iter().map(|path| {
        let name = path.strip_prefix(root()).expect("below the root").display().to_string();
        (name, fs::read_to_string(&path).expect("source"))
    })
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

fn is_tuple(token: &TokenTree) -> bool {
    let TokenTree::Group(group) = token else { return false };
    group.delimiter() == Delimiter::Parenthesis
        && group.stream().into_iter().any(|token| is_punct(&token, ','))
}

/// Returns the pattern of each statement like `let (a, b) = (x, y);`. It reads tokens, so that it also sees into macros.
fn tuple_bindings(source: TokenStream) -> Vec<String> {
    let tokens = Vec::from_iter(source);
    let mut found = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        if let TokenTree::Group(group) = token {
            found.extend(tuple_bindings(group.stream()));
        }
        if !matches!(token, TokenTree::Ident(word) if word == "let") {
            continue;
        }
        let (pattern, rest) = match &tokens[index + 1..] {
            [pattern, colon, _type, rest @ ..] if is_punct(colon, ':') => (pattern, rest),
            [pattern, rest @ ..] => (pattern, rest),
            [] => continue,
        };
        // `if let` and `let ... else` test several values at once, and have no semicolon here.
        if let [equals, value, end, ..] = rest
            && is_tuple(pattern)
            && is_punct(equals, '=')
            && is_tuple(value)
            && is_punct(end, ';')
        {
            found.push(pattern.to_string());
        }
    }
    found
}

#[test]
fn each_let_binds_one_value() {
    // Reading tokens is slow, and most files have no candidate.
    let candidate = Regex::new(r"\A\([^=]*=\s*\(").expect("regex");
    let mut found = Vec::new();
    for (name, source) in sources() {
        let has_candidate =
            source.match_indices("let (").any(|(at, _)| candidate.is_match(&source[at + 4..]));
        // The recordings of releases never change.
        if has_candidate && !name.starts_with("tests/compat/") {
            let patterns = tuple_bindings(source.parse().expect("Rust tokens"));
            found.extend(patterns.into_iter().map(|pattern| format!("{name}: let {pattern}")));
        }
    }
    assert!(found.is_empty(), "write a `let` for each of these values: {found:#?}");
}

#[test]
fn only_a_tuple_that_is_built_to_be_taken_apart_is_refused() {
    for (source, count) in [
        ("let (a, b) = (1, 2);", 1),
        ("let (a, mut b): (u8, u8) = (f(1, 2), g());", 1),
        ("m! { fn f() { let (a, b) = (1, 2); } }", 1),
        ("let (a, b) = f(1, 2);", 0),
        ("let (a, b) = (x, y).into();", 0),
        ("let pair = (1, 2);", 0),
        ("let (Some(a), Some(b)) = (x, y) else { return };", 0),
        ("if let (Some(a), Some(b)) = (x, y) {}", 0),
    ] {
        assert_eq!(tuple_bindings(source.parse().expect("Rust tokens")).len(), count, "{source}");
    }
}

/// A registry hides a dependency from the reader. A hook belongs in `Protocol`, or in the broker's `Hooks`.
#[test]
fn there_are_at_most_eight_registries() {
    let mut registries = Vec::new();
    for (_, source) in sources() {
        let declarations = source.lines().filter(|line| line.trim_start().starts_with("inventory::collect!"));
        registries.extend(declarations.map(str::to_owned));
    }
    assert!((1..=8).contains(&registries.len()), "{registries:#?}");
}

#[test]
fn bundled_protocols_register_only_in_their_crate_root() {
    let mut registering = Vec::new();
    for (name, source) in sources() {
        let is_protocol = name.starts_with("adaptors/") && !name.starts_with("adaptors/api/");
        if !is_protocol || is_test_file(&name) || !(source.contains("submit") || source.contains("register_"))
        {
            continue;
        }
        let mut syntax = parse(&name, &source);
        remove_tests(&mut syntax.items);
        let is_registry =
            |word: &String| matches!(word.as_str(), "inventory" | "submit_bundled" | "register_protocol");
        if Words::of(&syntax).identifiers.iter().any(is_registry) {
            registering.push(name);
        }
    }
    let (roots, others): (Vec<_>, Vec<_>) =
        registering.iter().partition(|name| name.ends_with("/src/lib.rs"));
    assert!(others.is_empty(), "move these registrations to lib.rs: {others:#?}");
    assert!(
        roots.len() >= framegate_adaptor_api::internal::protocols().expect("registry").len(),
        "{roots:#?}"
    );
}
