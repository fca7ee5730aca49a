//! Checks that imports go one way between the modules of the broker, the plugin API and the server.

use std::collections::BTreeMap;
use std::fs;

use proc_macro2::{TokenStream, TokenTree};
use syn::UseTree;
use syn::visit::{self, Visit};

use crate::syntax::{is_test_file, parse, remove_tests};
use crate::workspace::{files, root};

/// The children of a module, from the lowest layer to the highest. Modules in one string import each other.
type Layers<'a> = &'a [&'a str];

#[rustfmt::skip]
const BROKER: Layers<'_> = &[
    "json", "lock", "shared_map", "invariant", "limits", "metrics", "histogram", "clock", "rate_limit",
    "access types", "schedule", "topology", "presence", "feed", "trace", "record", "state", "shared", "destination",
    "shard", "runtime", "handle", "mirror", "external", "policy", "schema", "routes", "inspect", "migrate",
    "backup", "tests",
];

#[rustfmt::skip]
const SHARD: Layers<'_> = &[
    "ids", "timers", "context", "log", "command", "worker", "compaction", "flow_control", "pacing",
    "bodies", "queue", "consumer", "route_pulls", "claims", "sessions", "failed_channels", "outbox", "topic",
    "group", "events", "job", "policy", "traces", "work", "handlers",
];

#[rustfmt::skip]
const PLUGIN_API: Layers<'_> = &[
    "close_code", "counter", "group", "nearest", "task", "remote", "text", "time", "json", "msgpack", "store",
    "codec connections driver http metadata payload plugin session sharding",
    "owner", "dedup", "jobs", "adaptor", "state", "util", "webhook", "simple", "import", "internal", "prelude", "testing", "compliance",
];

#[rustfmt::skip]
const SERVER: Layers<'_> = &[
    "allocator", "exit", "stderr", "terminal", "files", "config", "log", "otlp", "engines", "client",
    "auth cluster http link listeners management metrics mirror node rolling shutdown storage",
    "definitions", "startup", "reload", "gateway", "testing",
    "backup cli import migrate offline serve",
    "help", "entry",
];

/// A path relative to the crate root.
type ItemPath = Vec<String>;

/// What one file refers to.
#[derive(Default)]
struct Imports {
    /// The module that is being visited.
    scope: ItemPath,
    /// Every path that starts with `crate`, `super` or `self`, made absolute.
    paths: Vec<ItemPath>,
    /// The names that the file imports or re-exports, with their targets.
    names: BTreeMap<String, ItemPath>,
}

type Modules = BTreeMap<ItemPath, Imports>;

fn is_anchor(segment: &str) -> bool {
    matches!(segment, "crate" | "super" | "self")
}

impl Imports {
    fn of(module: &[String], file: &syn::File) -> Self {
        let mut imports = Self { scope: module.to_vec(), ..Self::default() };
        imports.visit_file(file);
        imports
    }

    fn resolve(&self, segments: &[String]) -> ItemPath {
        let mut path = self.scope.clone();
        for segment in segments {
            match segment.as_str() {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                "self" => {}
                _ => path.push(segment.clone()),
            }
        }
        path
    }

    fn add_path(&mut self, segments: &[String]) {
        if segments.len() > 1 && is_anchor(&segments[0]) {
            self.paths.push(self.resolve(segments));
        }
    }

    fn add_tree(&mut self, prefix: &[String], tree: &UseTree) {
        let extended = |segment: String| [prefix, &[segment]].concat();
        let (name, segments) = match tree {
            UseTree::Path(path) => return self.add_tree(&extended(path.ident.to_string()), &path.tree),
            UseTree::Group(group) => return group.items.iter().for_each(|tree| self.add_tree(prefix, tree)),
            UseTree::Name(leaf) => (leaf.ident.to_string(), extended(leaf.ident.to_string())),
            UseTree::Rename(leaf) => (leaf.rename.to_string(), extended(leaf.ident.to_string())),
            UseTree::Glob(_) => ("*".to_owned(), extended("*".to_owned())),
        };
        self.add_path(&segments);
        self.names.insert(name, self.resolve(&segments));
    }

    /// Adds the paths in a macro call, whose tokens `syn` does not parse.
    fn add_tokens(&mut self, tokens: TokenStream) {
        let mut segments = Vec::new();
        let mut colons = 0;
        for token in tokens {
            if matches!(&token, TokenTree::Punct(punct) if punct.as_char() == ':') {
                colons += 1;
                continue;
            }
            if std::mem::take(&mut colons) != 2 || !matches!(token, TokenTree::Ident(_)) {
                self.add_path(&std::mem::take(&mut segments));
            }
            match token {
                TokenTree::Ident(identifier) => segments.push(identifier.to_string()),
                TokenTree::Group(group) => self.add_tokens(group.stream()),
                _ => {}
            }
        }
        self.add_path(&segments);
    }
}

impl Visit<'_> for Imports {
    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        self.scope.push(module.ident.to_string());
        visit::visit_item_mod(self, module);
        self.scope.pop();
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.add_tree(&[], &item.tree);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add_path(&Vec::from_iter(path.segments.iter().map(|segment| segment.ident.to_string())));
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.visit_path(&call.path);
        self.add_tokens(call.tokens.clone());
    }

    // `pub(in path)` is not an import.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}
}

/// Follows re-exports to the module that defines an item.
fn definition<'a>(modules: &'a Modules, path: &'a ItemPath) -> &'a ItemPath {
    let source = || {
        let (name, module) = path.split_last()?;
        modules.get(module)?.names.get(name)
    };
    source().filter(|source| *source != path).map_or(path, |source| definition(modules, source))
}

/// Checks the children of `parent` against `layers`.
fn violations(modules: &Modules, parent: &[&str], layers: Layers<'_>) -> Vec<String> {
    let parent: ItemPath = parent.iter().map(ToString::to_string).collect();
    let aliases = &modules[&parent].names;
    let child = |path: &[String]| path.strip_prefix(&parent[..])?.first().cloned();
    let layer = |name: &str| layers.iter().position(|layer| layer.split(' ').any(|listed| listed == name));
    let mut violations = Vec::new();
    for (module, imports) in modules {
        let Some(name) = child(module) else { continue };
        let Some(own_layer) = layer(&name) else {
            violations.push(format!("{name} is not in a layer"));
            continue;
        };
        for path in imports.paths.iter().filter(|path| path.starts_with(&parent)) {
            let is_allowed = match child(path) {
                // Importing the parent module, or a glob of it, would hide which children are used.
                None => false,
                Some(target) if target == "*" => false,
                // Unit tests in any layer may use the shared fixtures, which exist only under `cfg(test)`.
                Some(target) if target == "tests" => true,
                Some(target) => {
                    let source = || layer(&child(definition(modules, aliases.get(&target)?))?);
                    layer(&target).or_else(source).is_none_or(|layer| layer <= own_layer)
                }
            };
            if !is_allowed {
                violations.push(format!("{} must not use crate::{}", module.join("::"), path.join("::")));
            }
        }
    }
    violations
}

#[derive(Clone, Copy, PartialEq)]
enum UnitTests {
    Checked,
    Skipped,
}

fn read_modules(directory: &str, unit_tests: UnitTests) -> Modules {
    let directory = root().join(directory);
    let mut modules = Modules::new();
    for path in files(&[".rs"]) {
        let Some(name) = path.strip_prefix(&directory).ok().and_then(|name| name.to_str()) else { continue };
        if name == "main.rs" || (unit_tests == UnitTests::Skipped && is_test_file(name)) {
            continue;
        }
        let mut file = parse(name, &fs::read_to_string(&path).expect("source"));
        if unit_tests == UnitTests::Skipped {
            remove_tests(&mut file.items);
        }
        let segments = name.trim_end_matches(".rs").split('/').filter(|name| !matches!(*name, "mod" | "lib"));
        let module: ItemPath = segments.map(str::to_owned).collect();
        modules.insert(module.clone(), Imports::of(&module, &file));
    }
    modules
}

#[test]
fn broker_modules_import_only_lower_layers() {
    let modules = read_modules("gateway/broker/src", UnitTests::Checked);
    let violations = [violations(&modules, &[], BROKER), violations(&modules, &["shard"], SHARD)].concat();
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Asserts that the only upward imports of a crate are `known`, and that each of those still exists.
fn assert_layered(directory: &str, layers: Layers<'_>, known: &[(&str, &str)]) {
    let mut violations = violations(&read_modules(directory, UnitTests::Skipped), &[], layers);
    for (module, target) in known {
        let prefix = format!("{module} must not use crate::{target}");
        let before = violations.len();
        violations.retain(|violation| !violation.starts_with(&prefix));
        if violations.len() == before {
            violations.push(format!("{module} no longer uses {target}, so remove that exception"));
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn general_handlers_reach_jobs_groups_and_sessions_only_through_the_life_cycle() {
    let modules = read_modules("gateway/broker/src", UnitTests::Skipped);
    for name in ["dispatch", "pull", "settle", "dead_letter", "expiry", "undeliverable"] {
        for path in &modules[&["shard", "handlers", name].map(str::to_owned)[..]].paths {
            let is_feature = |feature| path.starts_with(&["shard", "handlers", feature].map(str::to_owned));
            assert!(
                !["job", "group", "session"].into_iter().any(is_feature),
                "{name} uses {}",
                path.join("::")
            );
        }
    }
}

#[test]
fn plugin_api_modules_import_only_lower_layers() {
    // `register_protocol!` expands in other crates, so it can name only public paths.
    assert_layered("adaptors/api/src", PLUGIN_API, &[("simple::register", "internal")]);
}

#[test]
fn server_modules_import_only_lower_layers() {
    // These two files are commands, which live beside the code that they operate on.
    let known =
        [("auth::jwt::sign", "serve"), ("storage::recreate", "offline"), ("storage::recreate", "serve")];
    assert_layered("gateway/server/src", SERVER, &known);
}

/// Returns the violations of `source` as the module `module` of a crate with three layers.
fn check_example(module: &str, source: &str) -> Vec<String> {
    let sources = [(vec![], "pub use high::{Item as Alias};"), (vec![module.to_owned()], source)];
    let modules = sources.map(|(path, source)| (path.clone(), Imports::of(&path, &parse(module, source))));
    violations(&modules.into(), &[], &["low", "left right", "high"])
}

#[test]
fn upward_references_are_detected_in_every_form() {
    for source in [
        "use crate::high::Item;",
        "use crate::{low::{self, A as B}, high::*};",
        "use crate::Alias;",
        "use super::*;",
        "fn f<'a>(_: &'a u8) { g('\"', super::high::h::<u8>()) }",
        "fn f(_: Vec<crate::high::Item>) {}",
        "fn f() { assert!(g(S { a: crate::high::h() })) }",
        "fn f() { crate::high::m!() }",
        "mod inner { use super::super::high; }",
        "mod inner { fn f() {} } use super::high;",
    ] {
        assert_eq!(check_example("low", source).len(), 1, "{source}");
    }
}

#[test]
fn downward_references_comments_and_literals_are_allowed() {
    assert!(check_example("high", "use crate::low::Item;").is_empty());
    assert!(check_example("left", "use crate::right::Item;").is_empty());
    for source in [
        "// crate::high\n/* crate::high */",
        r##"fn f() { g!("\" crate::high", r#"" crate::high"#); }"##,
        "mod tests { use super::*; }",
        "pub(in crate::high) struct S;",
    ] {
        assert!(check_example("low", source).is_empty(), "{source}");
    }
}

#[test]
fn unlisted_module_is_rejected() {
    assert_eq!(check_example("new", ""), ["new is not in a layer"]);
}
