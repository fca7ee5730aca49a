//! Every released configuration key is still read, from the file and from the environment.

use std::collections::BTreeSet;
use std::fs;

use harness::gateway::run;

use super::recordings::Release;
use crate::tls::authority::Authority;

const SECRET: &str = "a shared secret of 32 bytes or more";
/// An Ed25519 key.
const PUBLIC_KEY: &str = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAlRaTuWDy25ype5EO4K3ZWjlGM6HoO64f5d0eICxEhqU=\n-----END PUBLIC KEY-----\n";

/// The `key = value` lines of a TOML document, each prefixed with its section header.
fn settings(document: &str) -> BTreeSet<String> {
    let mut section = "";
    let mut settings = BTreeSet::new();
    for line in document.lines() {
        if line.starts_with('[') {
            section = line;
        } else if !line.is_empty() {
            settings.insert(format!("{section} {line}"));
        }
    }
    settings
}

/// Returns the names of the recorded configurations. There are several, because some keys exclude others.
fn configurations(release: Release) -> Vec<String> {
    let files =
        fs::read_dir(release.path("")).expect("recordings").map(|entry| entry.expect("entry").file_name());
    let names: Vec<_> =
        files.filter_map(|file| Some(file.to_str()?.strip_suffix("-effective.toml")?.to_owned())).collect();
    assert!(!names.is_empty(), "{release} has no configuration");
    names
}

/// Asserts that `--check` prints every setting that the release printed for the configuration `name`.
fn assert_effective(release: Release, name: &str, args: &[&str], env: &[(&str, &str)]) {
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
    fs::write(home.join("config.toml"), release.recording(&format!("{name}.toml")))
        .expect("configuration file");

    let (code, stdout, stderr) = run(args, env, home);
    assert_eq!(code, Some(0), "{name}.toml: {stderr}");
    let missing = &settings(&release.recording(&format!("{name}-effective.toml"))) - &settings(&stdout);
    release.assert_compatible(&Vec::from_iter(missing));
}

test_each_release!(released_keys_are_read_from_the_file, released_keys_are_read_from_the_environment);

fn released_keys_are_read_from_the_file(release: Release) {
    for name in configurations(release) {
        assert_effective(release, &name, &["--check", "--config", "config.toml"], &[]);
        assert_effective(release, &name, &["--check"], &[("FRAMEGATE_CONFIG", "config.toml")]);
    }
}

fn released_keys_are_read_from_the_environment(release: Release) {
    let variable =
        |key: &str| format!("FRAMEGATE_{}", key.replace('.', "__").replace('-', "_").to_uppercase());
    for name in configurations(release) {
        let config = release.recording(&format!("{name}.toml"));
        let pairs = config.lines().filter_map(|line| line.split_once(" = "));
        let variables: Vec<_> = pairs.map(|(key, value)| (variable(key), value.trim_matches('"'))).collect();
        let env: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), *value)).collect();
        assert_effective(release, &name, &["--check"], &env);
    }
}
