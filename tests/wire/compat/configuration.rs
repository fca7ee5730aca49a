//! Every configuration key of 0.1.0 is still read, from the file and from the environment.

use std::collections::BTreeSet;
use std::fs;

use harness::gateway::run;

use super::{assert_compatible, recording};
use crate::tls_authority::Authority;

/// The `key = value` lines of a TOML document, each prefixed with its section header.
fn settings(document: &str) -> BTreeSet<String> {
    let (mut section, mut settings) = ("", BTreeSet::new());
    for line in document.lines() {
        if line.starts_with('[') {
            section = line;
        } else if !line.is_empty() {
            settings.insert(format!("{section} {line}"));
        }
    }
    settings
}

/// Asserts that `--check` prints every setting that the release printed.
fn assert_effective(args: &[&str], env: &[(&str, &str)]) {
    let home = tempfile::tempdir().expect("temporary directory");
    let home = home.path();
    let authority = Authority::new(home, "authority");
    let server = authority.certify("host");
    for (from, to) in
        [(server.certificate, "server.pem"), (server.key, "server.key"), (authority.file, "clients.pem")]
    {
        fs::rename(from, home.join(to)).expect(to);
    }
    fs::write(home.join("secret"), "secret").expect("secret file");
    fs::write(home.join("config.toml"), recording("config.toml")).expect("configuration file");

    let (code, stdout, stderr) = run(args, env, home);
    assert_eq!(code, Some(0), "{stderr}");
    let missing = &settings(&recording("config-effective.toml")) - &settings(&stdout);
    assert_compatible(&Vec::from_iter(missing));
}

#[test]
fn released_keys_are_read_from_the_file() {
    assert_effective(&["--check", "--config", "config.toml"], &[]);
    assert_effective(&["--check"], &[("FRAMEGATE_CONFIG", "config.toml")]);
}

#[test]
fn released_keys_are_read_from_the_environment() {
    let config = recording("config.toml");
    let variable =
        |key: &str| format!("FRAMEGATE_{}", key.replace('.', "__").replace('-', "_").to_uppercase());
    let pairs = config.lines().filter_map(|line| line.split_once(" = "));
    let variables: Vec<_> = pairs.map(|(key, value)| (variable(key), value.trim_matches('"'))).collect();
    let env: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), *value)).collect();
    assert_effective(&["--check"], &env);
}
