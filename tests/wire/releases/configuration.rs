//! Every released configuration key is still read, from the file and from the environment.

use std::collections::BTreeSet;
use std::fs;

use harness::gateway::run;

use super::recordings::{assert_interface_kept, interface, interface_path};
use crate::tls::authority::Authority;

const SECRET: &str = "a shared secret of 32 bytes or more";
/// An Ed25519 key.
const PUBLIC_KEY: &str = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAlRaTuWDy25ype5EO4K3ZWjlGM6HoO64f5d0eICxEhqU=\n-----END PUBLIC KEY-----\n";

/// The `key = value` lines of a TOML document, each prefixed with its section header.
fn settings<'a>(document: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    let mut section = "";
    let mut settings = BTreeSet::new();
    for line in document {
        if line.starts_with('[') {
            section = line;
        } else if !line.is_empty() {
            settings.insert(format!("{section} {line}"));
        }
    }
    settings
}

/// Returns the names of the recorded configurations. There are several, because some keys exclude others.
fn configurations() -> Vec<String> {
    let files = fs::read_dir(interface_path("settings"))
        .expect("recordings")
        .map(|entry| entry.expect("entry").file_name());
    let names: Vec<_> =
        files.filter_map(|file| Some(file.to_str()?.strip_suffix("-effective.toml")?.to_owned())).collect();
    assert!(!names.is_empty(), "no configuration is recorded");
    names
}

/// Asserts that `--check` prints every setting that the release printed for the configuration `name`.
fn assert_effective(name: &str, args: &[&str], env: &[(&str, &str)]) {
    let home = tempfile::tempdir().expect("temporary directory");
    let home = home.path();
    let authority = Authority::new(home, "authority");
    let server = authority.certify("host");
    for (from, to) in
        [(server.certificate, "server.pem"), (server.key, "server.key"), (authority.file, "clients.pem")]
    {
        fs::rename(from, home.join(to)).expect(to);
    }
    let files =
        [("secret", SECRET), ("public.pem", PUBLIC_KEY), ("nats.creds", ""), ("definitions.json", "{}")];
    for (file, text) in files {
        fs::write(home.join(file), text).expect(file);
    }
    fs::copy(interface_path(&format!("settings/{name}.toml")), home.join("config.toml")).expect(name);

    let (code, stdout, stderr) = run(args, env, home);
    assert_eq!(code, Some(0), "{name}.toml: {stderr}");
    let recording = format!("settings/{name}-effective.toml");
    let missing = &settings(interface(&recording).iter().map(String::as_str)) - &settings(stdout.lines());
    assert_interface_kept(&recording, &Vec::from_iter(missing));
}

#[test]
fn released_keys_are_read_from_the_file() {
    for name in configurations() {
        assert_effective(&name, &["--check", "--config", "config.toml"], &[]);
        assert_effective(&name, &["--check"], &[("FRAMEGATE_CONFIG", "config.toml")]);
    }
}

#[test]
fn released_keys_are_read_from_the_environment() {
    let variable =
        |key: &str| format!("FRAMEGATE_{}", key.replace('.', "__").replace('-', "_").to_uppercase());
    for name in configurations() {
        let config = fs::read_to_string(interface_path(&format!("settings/{name}.toml"))).expect(&name);
        let pairs = config.lines().filter_map(|line| line.split_once(" = "));
        let variables: Vec<_> = pairs.map(|(key, value)| (variable(key), value.trim_matches('"'))).collect();
        let env: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), *value)).collect();
        assert_effective(&name, &["--check"], &env);
    }
}
