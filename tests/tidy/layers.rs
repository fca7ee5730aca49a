//! Checks that imports go one way between the broker's modules, and between the components of its shard.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// For each parent module, its children from the lowest layer to the highest.
const LAYERS: &[(&[&str], &[&str])] = &[
    (
        &[],
        &[
            "sort",
            "shared_map",
            "invariant",
            "limits",
            "metrics",
            "histogram",
            "clock",
            "rate_limit",
            "types",
            "schedule",
            "routing",
            "presence",
            "feed",
            "record",
            "state",
            "shared",
            "destination",
            "shard",
            "runtime",
            "handle",
            "external",
            "policy",
            "routes",
            "inspect",
            "migrate",
            "backup",
            "compat",
            "tests",
        ],
    ),
    (
        &["shard"],
        &[
            "ids",
            "timers",
            "context",
            "log",
            "command",
            "worker",
            "compaction",
            "flow_control",
            "pacing",
            "bodies",
            "queue",
            "consumer",
            "route_pulls",
            "outbox",
            "events",
            "topic",
            "group",
            "job",
            "policy",
            "work",
            "handlers",
        ],
    ),
];

/// A path relative to the crate root.
type ItemPath = Vec<String>;

/// The source text of each module.
type Sources = BTreeMap<ItemPath, String>;

/// Splits Rust source into words, `::` and single characters. Drops comments and literals.
fn tokenize(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while let Some(first) = rest.chars().next() {
        let len = comment_or_literal_len(rest).unwrap_or_else(|| {
            let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
            let len = if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
            tokens.push(&rest[..len]);
            len
        });
        rest = rest[len..].trim_start();
    }
    tokens
}

fn comment_or_literal_len(text: &str) -> Option<usize> {
    let through = |start: usize, end: &str| {
        Some(text[start..].find(end).map_or(text.len(), |index| start + index + end.len()))
    };
    if let Some(raw) = text.strip_prefix("br").or(text.strip_prefix('r')) {
        let content = raw.trim_start_matches('#').strip_prefix('"')?;
        let hashes = "#".repeat(raw.len() - content.len() - 1);
        return through(text.len() - content.len(), &format!("\"{hashes}"));
    }
    match text.as_bytes() {
        [b'/', b'/', ..] => through(2, "\n"),
        [b'/', b'*', ..] => through(2, "*/"),
        [b'\'', b'\\', ..] => through(3, "'"),
        // Without the closing quote, this is a lifetime.
        [b'\'', ..] if text.chars().nth(2) == Some('\'') => through(1, "'"),
        bytes @ [b'"', ..] => {
            let mut index = 1;
            while bytes[index] != b'"' {
                index += if bytes[index] == b'\\' { 2 } else { 1 };
            }
            Some(index + 1)
        }
        _ => None,
    }
}

/// Consumes a path or `use` tree relative to `path`, and adds each leaf with the name that it binds.
fn parse_tree(tokens: &mut &[&str], mut path: ItemPath, leaves: &mut Vec<(String, ItemPath)>) {
    while let Some(&token) = tokens.split_off_first() {
        match token {
            "{" => {
                while tokens[0] != "}" {
                    parse_tree(tokens, path.clone(), leaves);
                    *tokens = tokens.strip_prefix(&[","]).unwrap_or(tokens);
                }
                *tokens = &tokens[1..];
                return;
            }
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" => {}
            name => path.push(name.to_owned()),
        }
        let Some(rest) = tokens.strip_prefix(&["::"]) else { break };
        *tokens = rest;
    }
    let mut name = path.last().cloned().unwrap_or_default();
    if let ["as", alias, rest @ ..] = *tokens {
        (name, *tokens) = ((*alias).to_owned(), rest);
    }
    leaves.push((name, path));
}

/// Returns every path in a file that starts with `crate`, `super` or `self`, made absolute.
fn references(module: &[String], source: &str) -> Vec<ItemPath> {
    let tokens = tokenize(source);
    let mut rest = &tokens[..];
    // A stack with the enclosing module of each open brace.
    let mut scopes = vec![module.to_vec()];
    let mut leaves = Vec::new();
    while let Some(scope) = scopes.last() {
        match rest {
            [] => break,
            ["crate" | "super" | "self", "::", ..] => {
                parse_tree(&mut rest, scope.clone(), &mut leaves);
                continue;
            }
            // A visibility restriction is not an import.
            ["pub", "(", "in", ..] => {
                while rest[0] != ")" {
                    rest = &rest[1..];
                }
            }
            ["mod", name, "{", ..] => {
                scopes.push([&scope[..], &[(*name).to_owned()]].concat());
                rest = &rest[2..];
            }
            ["{", ..] => scopes.push(scope.clone()),
            ["}", ..] => drop(scopes.pop()),
            _ => {}
        }
        rest = &rest[1..];
    }
    leaves.into_iter().map(|(_, path)| path).collect()
}

/// Returns the names that a module imports or re-exports, with their targets.
fn reexports(module: &[String], source: &str) -> BTreeMap<String, ItemPath> {
    let mut leaves = Vec::new();
    for mut tree in tokenize(source).split(|token| *token == "use").skip(1) {
        parse_tree(&mut tree, module.to_vec(), &mut leaves);
    }
    leaves.into_iter().collect()
}

/// Checks the children of `parent` against `order`.
fn violations(sources: &Sources, parent: &[&str], order: &[&str]) -> Vec<String> {
    let parent: ItemPath = parent.iter().map(ToString::to_string).collect();
    let aliases = reexports(&parent, &sources[&parent]);
    let child = |path: &[String]| path.strip_prefix(&parent[..])?.first().cloned();
    let layer = |name: &str| order.iter().position(|listed| *listed == name);
    let mut violations = Vec::new();
    for (module, source) in sources {
        let Some(name) = child(module) else { continue };
        let Some(own_layer) = layer(&name) else {
            violations.push(format!("{name} is not listed in LAYERS"));
            continue;
        };
        for path in references(module, source).into_iter().filter(|path| path.starts_with(&parent)) {
            let is_allowed = match child(&path) {
                // Importing the parent module, or a glob of it, would hide which children are used.
                None => false,
                Some(target) if target == "*" => false,
                // Unit tests in any layer may use the shared fixtures, which exist only under `cfg(test)`.
                Some(target) if target == "tests" => true,
                Some(target) => {
                    let target = aliases.get(&target).and_then(|path| child(path)).unwrap_or(target);
                    layer(&target).is_none_or(|layer| layer <= own_layer)
                }
            };
            if !is_allowed {
                violations.push(format!("{} must not use crate::{}", module.join("::"), path.join("::")));
            }
        }
    }
    violations
}

fn read_sources(directory: &Path, module: &[String], sources: &mut Sources) {
    for entry in fs::read_dir(directory).expect("failed to list the sources") {
        let path = entry.expect("failed to list the sources").path();
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let module =
            if stem == "mod" || stem == "lib" { module.to_vec() } else { [module, &[stem]].concat() };
        if path.is_dir() {
            read_sources(&path, &module, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.insert(module, fs::read_to_string(&path).expect("failed to read a source file"));
        }
    }
}

#[test]
fn broker_modules_import_only_lower_layers() {
    let mut sources = Sources::new();
    read_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/broker/src"), &[], &mut sources);
    let violations: Vec<_> =
        LAYERS.iter().flat_map(|(parent, order)| violations(&sources, parent, order)).collect();
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Returns the violations of `source` as the module `module` of a crate with the layers `low` and `high`.
fn check_example(module: &str, source: &str) -> Vec<String> {
    let root = "pub use high::{Item as Alias};".to_owned();
    let sources = Sources::from([(vec![], root), (vec![module.to_owned()], source.to_owned())]);
    violations(&sources, &[], &["low", "high"])
}

#[test]
fn upward_references_are_detected_in_every_form() {
    for source in [
        "use crate::high::Item;",
        "use crate::{low::{self, A as B}, high::*};",
        "use crate::Alias;",
        "use super::*;",
        "fn f<'a>(_: &'a u8) { g('\"', super::high::h::<u8>()) }",
        "mod inner { use super::super::high; }",
        "mod inner { fn f() {} } use super::high;",
    ] {
        assert_eq!(check_example("low", source).len(), 1, "{source}");
    }
}

#[test]
fn downward_references_comments_and_literals_are_allowed() {
    assert!(check_example("high", "use crate::low::Item;").is_empty());
    for source in [
        "// crate::high\n/* crate::high */",
        r##"f("\" crate::high", r#"" crate::high"#);"##,
        "mod tests { use super::*; }",
    ] {
        assert!(check_example("low", source).is_empty(), "{source}");
    }
}

#[test]
fn unlisted_module_is_rejected() {
    assert_eq!(check_example("new", ""), ["new is not listed in LAYERS"]);
}
