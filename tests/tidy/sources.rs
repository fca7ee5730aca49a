//! Checks source files: module documentation, references, global state and forbidden strings.

use std::fs;
use std::path::Path;

use regex_lite::Regex;

use crate::syntax::{Words, is_test_file, parse, remove_tests};
use crate::workspace::{files, root};

fn relative(path: &Path) -> String {
    path.strip_prefix(root()).expect("below the root").display().to_string()
}

#[test]
fn every_rust_file_has_module_documentation() {
    for path in files(&[".rs"]) {
        let text = fs::read_to_string(&path).expect("source");
        assert!(text.starts_with("//!"), "{} does not begin with //!", relative(&path));
    }
}

#[test]
fn comments_cite_only_documents_in_the_repository() {
    let documents = files(&[".md"]);
    let citation = Regex::new(r"\w[\w./:-]*\.md\b").expect("regex");
    let mut missing = Vec::new();
    for path in files(&[".rs"]) {
        let text = fs::read_to_string(&path).expect("source");
        let comments = text.lines().filter_map(|line| line.split_once("// ").or(line.split_once("//! ")));
        for (_, comment) in comments.filter(|(_, comment)| comment.contains(".md")) {
            for name in citation.find_iter(comment).map(|name| name.as_str()) {
                // A citation is a URL, or a path relative to one of the file's parent directories.
                if !name.contains("://") && !path.ancestors().any(|dir| documents.contains(&dir.join(name))) {
                    missing.push(format!("{}: {name}", relative(&path)));
                }
            }
        }
    }
    assert!(missing.is_empty(), "comments cite missing documents: {missing:#?}");
}

/// Prefixes of the types that a static may have. Listing the allowed types, rather than the forbidden ones,
/// also catches a lock or an atomic inside a struct.
const IMMUTABLE_TYPES: &[&str] = &[
    "&[Route]",
    "&str",
    "IpAddr",
    "[u8;",
    "[QueueArgument;",
    "mimalloc::MiMalloc",
    "LazyLock<Document>",
    "LazyLock<ProtocolTable>",
    "LazyLock<String>",
    "LazyLock<Vec<(Route, Inputs)>>",
];

/// The permitted mutable statics, as path prefix and name.
const STATIC_EXCEPTIONS: &[(&str, &str)] = &[
    // Task-locals that need no cell. Their values belong to one request.
    ("adaptors/api/src/http/link_leases.rs", "CURRENT"),
    ("adaptors/api/src/http/long_poll.rs", "LIMIT"),
    ("adaptors/api/src/session/login_client.rs", "CLIENT"),
    ("adaptors/api/src/sharding.rs", "CLIENT_STOPPING"),
    // A broken invariant is a bug of the process, and is found where no server's state is at hand.
    ("gateway/broker/src/invariant.rs", "VIOLATIONS"),
    // Interned copies of string literals, which are the same for every server.
    ("gateway/broker/src/mirror/error.rs", "LITERALS"),
    // A process has one standard error.
    ("gateway/server/src/stderr.rs", "QUEUE"),
];

/// Several servers can run in one process, so they must not share state.
#[test]
fn product_code_has_no_mutable_statics() {
    let declaration = Regex::new(r"^\s*(?:pub\S* )?static (\w+): (.*)").expect("regex");
    let mut violations = Vec::new();
    for path in files(&[".rs"]) {
        let file = relative(&path);
        if !file.contains("/src/") || file.contains("tests/") || file.ends_with("tests.rs") {
            continue;
        }
        let text = fs::read_to_string(&path).expect("source");
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for line in code.lines().filter(|line| line.contains("static ")) {
            let Some(captures) = declaration.captures(line) else { continue };
            let name = &captures[1];
            let ty = captures[2].trim_start_matches("std::cell::");
            // Cells are not `Sync`, so they only compile in thread-local and task-local statics.
            let is_local = ty.starts_with("Cell<") || ty.starts_with("RefCell<");
            let is_immutable = IMMUTABLE_TYPES.iter().any(|prefix| ty.starts_with(prefix));
            let is_exception = STATIC_EXCEPTIONS
                .iter()
                .any(|&(prefix, allowed)| file.starts_with(prefix) && name == allowed);
            if !(is_local || is_immutable || is_exception) {
                violations.push(format!("{file}: {name}"));
            }
        }
    }
    assert!(violations.is_empty(), "statics whose type is not in IMMUTABLE_TYPES: {violations:#?}");
}

/// Returns the identifiers and literals that contain one of `names`, except those in tests.
fn mentions(file: &str, source: &str, names: &[&str]) -> Vec<String> {
    let has_name = |text: &str| {
        let text = text.to_lowercase();
        names.iter().any(|name| text.contains(name))
    };
    // Parsing is slow, and most files have no such word at all.
    if !has_name(source) {
        return Vec::new();
    }
    let mut syntax = parse(file, source);
    remove_tests(&mut syntax.items);
    let Words { identifiers, literals } = Words::of(&syntax);
    let found = identifiers.into_iter().chain(literals).filter(|word| has_name(word));
    found.map(|word| format!("{file}: {word}")).collect()
}

#[test]
fn core_crates_do_not_mention_protocols() {
    let protocols = framegate_adaptor_api::internal::protocols().expect("registry");
    let core = ["gateway/", "storage/", "adaptors/api/"];
    let mut found = Vec::new();
    for path in files(&[".rs"]) {
        let file = relative(&path);
        // The client speaks two protocols, and the server does not depend on it.
        let is_exempt = is_test_file(&file) || file.starts_with("gateway/client/");
        if !core.iter().any(|prefix| file.starts_with(prefix)) || is_exempt {
            continue;
        }
        // CloudEvents is also a message format, which the other protocols carry.
        let is_mapping = ["payload", "metadata"]
            .iter()
            .any(|module| file.starts_with(&format!("adaptors/api/src/{module}/")));
        let names = protocols.iter().map(|protocol| protocol.name);
        let names = names.filter(|name| !(is_mapping && *name == "cloudevents"));
        // `socket` is also an ordinary word, so only the protocol's longer names can be searched for.
        let socket =
            ["socket-udp", "socket-http", "framegate_socket", "framegate.socket", "protocols.socket"];
        let names: Vec<_> = names.filter(|name| *name != "socket").chain(socket).collect();
        found.extend(mentions(&file, &fs::read_to_string(&path).expect("source"), &names));
    }
    assert!(found.is_empty(), "core code mentions protocols: {found:#?}");
}

#[test]
fn a_protocol_is_found_after_a_test_item_but_not_in_tests_or_comments() {
    let source = r#"
        #[cfg(test)]
        mod amqp_tests;
        /// AMQP
        struct AmqpPort; // amqp
        impl S {
            #[cfg(test)]
            fn amqp() {}
            fn f() { m!("http://host/amqp") }
        }"#;
    assert_eq!(mentions("f", source, &["amqp"]), ["f: AmqpPort", "f: http://host/amqp"]);
}

#[test]
fn broker_needs_a_runtime_only_for_routes_and_mirrors() {
    for path in files(&[".rs"]) {
        let name = relative(&path);
        let has_tasks = name.contains("/routes/") || name.contains("/mirror/");
        if !name.starts_with("gateway/broker/src/") || has_tasks || name.contains("tests") {
            continue;
        }
        let text = fs::read_to_string(&path).expect("source");
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for statement in code.lines().filter_map(|line| line.split("//").next()) {
            assert!(!statement.replace("tokio::sync", "").contains("tokio::"), "{name}: {statement}");
        }
    }
}

#[test]
fn sources_contain_no_forbidden_strings() {
    // The strings are split so that this file passes the check.
    let words = [
        concat!("/wo", "rk/"),
        concat!("registry.npm", "js.org"),
        concat!("index.crates", ".io"),
        concat!("pypi", ".org"),
        concat!("repo1.maven", ".org"),
        concat!("proxy.gol", "ang.org"),
        concat!("todo", "!("),
        concat!("unimpl", "emented!("),
        concat!("#[ig", "nore"),
    ];
    let suffixes = [
        ".rs", ".toml", ".md", ".sh", ".js", ".mjs", ".py", ".html", ".css", ".json", ".yaml", ".yml",
        ".lock", "/run", "/check", "/install",
    ];
    for path in files(&suffixes) {
        let Ok(text) = fs::read_to_string(&path) else { continue };
        for word in words {
            assert!(!text.contains(word), "{} contains '{word}'", relative(&path));
        }
    }
}

#[test]
fn required_documents_exist() {
    let mut required: Vec<String> =
        ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md", "LICENSE"]
            .iter()
            .map(ToString::to_string)
            .collect();
    let protocols = framegate_adaptor_api::internal::protocols().expect("registry");
    required.extend(protocols.iter().map(|p| format!("docs/protocols/{}.md", p.name)));
    for name in required {
        let text = fs::read_to_string(root().join(&name)).unwrap_or_default();
        assert!(text.len() > 200, "{name} is missing or empty");
    }
}
