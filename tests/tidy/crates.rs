//! Checks the crate graph: layering, restricted dependencies, versions, licences and plugins.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::workspace::{Package, built, built_for_the_server, packages, root};

/// Returns the layer of a workspace crate. A crate may only depend on lower layers.
fn layer(name: &str) -> Option<u32> {
    Some(match name {
        "framegate-frame" => 0,
        "framegate-storage" | "framegate-engine" | "framegate-client" => 1,
        "framegate-broker" => 2,
        backend if is_backend(backend) => 2,
        "framegate-adaptor-api" => 3,
        "framegate-bridge" | "framegate-management" => 4,
        "framegate-web" => 5,
        "framegate-adaptors" => 6,
        "framegate" => 7,
        "framegate-tests" | "framegate-bench" => 8,
        "framegate-engine-tests" => 9,
        protocol if protocol.starts_with("framegate-") => 5,
        _ => return None,
    })
}

fn is_backend(name: &str) -> bool {
    name.starts_with("framegate-storage-")
}

fn members(packages: &BTreeMap<String, Package>) -> impl Iterator<Item = &Package> {
    packages.values().filter(|p| p.member)
}

#[test]
fn crates_depend_only_on_lower_layers() {
    let packages = packages();
    for package in members(&packages) {
        let own_layer =
            layer(&package.name).unwrap_or_else(|| panic!("{} is not assigned to a layer", package.name));
        for import in package.dependencies.iter().filter_map(|d| Some((d, layer(d)?))) {
            assert!(import.1 < own_layer, "{} must not import {}", package.name, import.0);
        }
        // The benchmark compares the server with a producer that has the Kafka engine's settings.
        if !["framegate", "framegate-bench", "framegate-engine-tests"].contains(&package.name.as_str()) {
            // The compliance suite, an optional feature, runs its broker over the memory store.
            let is_allowed =
                |name: &str| package.name == "framegate-adaptor-api" && name == "framegate-storage-memory";
            let backend = package.dependencies.iter().find(|d| is_backend(d) && !is_allowed(d));
            assert_eq!(backend, None, "{}: only the server imports a backend", package.name);
        }
    }
}

#[test]
fn protocols_do_not_depend_on_each_other() {
    let packages = packages();
    let plugins: BTreeSet<String> = plugin_folders().into_iter().map(|f| format!("framegate-{f}")).collect();
    for (id, package) in packages.iter().filter(|(_, p)| plugins.contains(&p.name)) {
        let mut closure = BTreeSet::new();
        let mut pending = vec![id.clone()];
        while let Some(id) = pending.pop() {
            if closure.insert(id.clone()) {
                pending.extend(packages[&id].resolved.iter().cloned());
            }
        }
        for other in closure.iter().map(|id| &packages[id].name).filter(|n| plugins.contains(*n)) {
            assert_eq!(other, &package.name, "{} must not depend on {other}", package.name);
        }
    }
}

/// Third-party crates and the workspace crates that may use them.
const RESTRICTED: &[(&str, &[&str])] = &[
    (
        "axum",
        &[
            "framegate-adaptor-api",
            "framegate-a2a",
            "framegate-amqp",
            "framegate-bunqueue",
            "framegate-cloudevents",
            "framegate-eventmesh",
            "framegate-management",
            "framegate-messagex",
            "framegate-web",
            "framegate",
        ],
    ),
    // Used by the listeners and the webhook client.
    ("hyper", &["framegate", "framegate-adaptor-api"]),
    ("hyper-util", &["framegate", "framegate-adaptor-api"]),
    (
        "rustls",
        &["framegate", "framegate-adaptor-api", "framegate-amqp", "framegate-bench", "framegate-client"],
    ),
    (
        "aws-lc-rs",
        &[
            "framegate",
            "framegate-adaptor-api",
            "framegate-bridge",
            "framegate-bunqueue",
            "framegate-eventmesh",
            "framegate-management",
            "framegate-pusher",
            "framegate-socket",
            "framegate-storage-rocketmq",
        ],
    ),
    ("tower", &["framegate", "framegate-adaptor-api"]),
    ("tungstenite", &["framegate-adaptor-api", "framegate-tests"]),
    ("clap", &["framegate"]),
    ("toml", &["framegate"]),
    ("ureq", &["framegate"]),
    ("sysinfo", &["framegate"]),
    ("crc32c", &["framegate-broker", "framegate-storage-jetstream", "framegate-storage-journal"]),
    ("async-nats", &["framegate-storage-jetstream"]),
    ("rdkafka", &["framegate-storage-kafka"]),
    ("rusqlite", &["framegate-bunqueue"]),
];

#[test]
fn restricted_dependencies_are_used_only_where_allowed() {
    let packages = packages();
    for package in members(&packages) {
        for (dependency, users) in RESTRICTED {
            let uses = package.dependencies.contains(*dependency);
            assert!(
                !uses || users.contains(&package.name.as_str()),
                "{} must not use {dependency}",
                package.name
            );
        }
        match package.name.as_str() {
            "framegate-frame" => {
                assert_eq!(
                    package.dependencies,
                    BTreeSet::from(["bytes".to_owned()]),
                    "the frame crate may depend only on bytes"
                );
            }
            "framegate-broker" => {
                let features = &package.features["tokio"];
                assert_eq!(features, &["macros", "rt", "sync", "time"], "the broker has no sockets or files");
            }
            _ => {}
        }
    }
}

#[test]
fn only_one_version_of_each_crate_is_built() {
    let mut versions: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    // The lock file also lists crates that only disabled features need.
    for (name, version) in built() {
        versions.entry(name).or_default().insert(version);
    }
    // async-nats, nkeys and jsonschema require their own versions of these.
    let allowed =
        ["cpufeatures", "fancy-regex", "getrandom", "rand", "rand_chacha", "rand_core", "syn", "untrusted"];
    versions.retain(|name, versions| versions.len() > 1 && !allowed.contains(&name.as_str()));
    assert!(versions.is_empty(), "{versions:?}");
}

/// The budget of the default build, including build dependencies. Raise it only with a reason in the commit message.
const CRATES_MAX: usize = 292;

#[test]
fn the_default_build_stays_within_its_budget_of_crates() {
    let crates = built_for_the_server().len();
    assert!(crates <= CRATES_MAX, "the server needs {crates} crates, but the budget is {CRATES_MAX}");
}

/// Cargo unifies the features of the default members, so one of them could enable a feature for `cargo run`.
#[test]
fn the_default_members_are_the_product_without_fault_injection() {
    let output = Command::new(std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()))
        .args("tree --locked --edges normal --prefix none --format".split(' '))
        .arg("{p} {f}")
        .current_dir(root())
        .output()
        .expect("cargo tree runs");
    let crates = String::from_utf8_lossy(&output.stdout);
    let is_listed = |name: &str| crates.lines().any(|line| line.starts_with(&format!("{name} ")));
    assert!(is_listed("framegate") && is_listed("framegate-client"), "{output:?}");
    assert!(!is_listed("framegate-tests") && !is_listed("framegate-storage-kafka"), "{crates}");
    let has_faults = |line: &&str| line.split([',', ' ']).any(|word| word == "faults");
    assert_eq!(crates.lines().find(has_faults), None);
}

#[test]
fn released_cargo_features_exist() {
    for line in include_str!("../compat/interface/features.txt").lines() {
        let (package, features) = line.split_once(' ').expect("PACKAGE FEATURES");
        let output = Command::new(std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()))
            .args(["tree", "--locked", "--depth", "0", "--package", package, "--features", features])
            .current_dir(root())
            .output()
            .expect("cargo tree runs");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
fn dependencies_have_permissive_licences() {
    let allowed = [
        "MIT",
        "Apache-2.0",
        "BSD-2-Clause",
        "BSD-3-Clause",
        "ISC",
        "Zlib",
        "Unicode-3.0",
        "Unlicense",
        "CC0-1.0",
        "BSL-1.0",
        "0BSD",
        "MIT-0",
        // Covers the root certificates that ureq's TLS support bundles.
        "CDLA-Permissive-2.0",
    ];
    for package in packages().values() {
        let expression = package.license.replace(['(', ')'], " ").replace('/', " OR ");
        // Each AND operand needs one allowed alternative.
        let is_allowed = expression.split(" AND ").all(|part| {
            part.split(" OR ").any(|l| allowed.contains(&l.trim().trim_end_matches(" WITH LLVM-exception")))
        });
        assert!(is_allowed, "{} {} has licence '{}'", package.name, package.version, package.license);
    }
}

/// Returns the names of the protocol directories under `adaptors/`.
fn plugin_folders() -> Vec<String> {
    let mut folders: Vec<String> = std::fs::read_dir(root().join("adaptors"))
        .expect("adaptors")
        .flatten()
        .filter(|e| e.path().is_dir())
        .map(|e| e.file_name().to_string_lossy().into_owned())
        .filter(|f| f != "api" && f != "bundle")
        .collect();
    folders.sort();
    folders
}

#[test]
fn every_protocol_folder_is_linked_in_and_registered() {
    let bundle = std::fs::read_to_string(root().join("adaptors/bundle/Cargo.toml")).expect("bundle");
    for folder in plugin_folders() {
        let dependency = format!("\nframegate-{folder} ");
        assert!(bundle.contains(&dependency), "adaptors/bundle/Cargo.toml lacks {folder}");
    }
    let registered: Vec<_> = framegate_adaptor_api::internal::protocols()
        .expect("registry")
        .iter()
        .map(|p| p.name.to_owned())
        .collect();
    assert_eq!(registered, plugin_folders(), "registered protocols and folders under adaptors/");
}

#[test]
fn reserved_queue_names_do_not_depend_on_the_linked_protocols() {
    let mut registrations = BTreeMap::<String, usize>::new();
    for names in inventory::iter::<framegate_broker::ReservedNames> {
        for (kind, queues) in [("private", names.private_queues), ("write-only", names.write_only_queues)] {
            for queue in queues {
                *registrations.entry(format!("{kind} {queue}")).or_default() += 1;
            }
        }
    }
    let is_in_bundle = !registrations.is_empty() && registrations.values().all(|count| *count == 2);
    assert!(is_in_bundle, "a protocol and adaptors/bundle must each reserve a queue: {registrations:#?}");

    let output = Command::new(std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()))
        .args("tree --locked -p framegate --no-default-features --edges normal --prefix none".split(' '))
        .current_dir(root())
        .output()
        .expect("cargo tree runs");
    let crates = String::from_utf8_lossy(&output.stdout);
    assert!(crates.contains("framegate-adaptors ") && !crates.contains("framegate-a2a "), "{output:?}");
}

#[test]
fn every_dependency_in_the_root_manifest_has_a_reason() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("manifest");
    let table =
        manifest.split("[workspace.dependencies]").nth(1).and_then(|t| t.split("\n[").next()).expect("table");
    for line in table.lines().filter(|l| l.contains('=') && !l.starts_with("framegate")) {
        let reason = line.split_once(" # ").map_or("", |(_, r)| r);
        assert!(reason.len() > 8, "no reason: {line}");
    }
}
