//! Checks the files in `deploy/` against the configuration and the command line.

use std::path::{Path, PathBuf};

use super::engines::EngineSection;
use super::engines_tests::GROUPED_KIND;
use super::identities::JwtSection;
use super::layers::{Flags, Origins, load};
use super::sections::Config;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read_deploy_file(name: &str) -> String {
    std::fs::read_to_string(root().join("deploy").join(name)).expect("a file of deploy/")
}

/// Uncomments every line that is a key or a section header.
fn uncommented(text: &str) -> String {
    let is_setting = |line: &str| {
        let key = line.split_once(" = ").map(|(key, _)| key);
        line.starts_with('[')
            || key.is_some_and(|key| key.bytes().all(|b| b.is_ascii_lowercase() || b"_.".contains(&b)))
    };
    let lines =
        text.lines().map(|line| line.strip_prefix("# ").filter(|rest| is_setting(rest)).unwrap_or(line));
    lines.collect::<Vec<_>>().join("\n")
}

fn load_text(text: &str) -> Config {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("framegate.toml");
    std::fs::write(&path, text).expect("write failed");
    // The example's engine may not be linked.
    let has_engine = text.lines().any(|line| line == "[engines.main]");
    let env = has_engine.then(|| ("FRAMEGATE_ENGINES__MAIN__KIND".to_owned(), GROUPED_KIND.to_owned()));
    match load(Some(&path), env, &Flags::default()) {
        Ok((config, _)) => config,
        Err(problem) => panic!("{problem}"),
    }
}

/// Collects the paths of all keys. The elements of an array share one path.
fn keys(prefix: &str, value: &toml::Value, into: &mut Vec<String>) {
    match value {
        toml::Value::Table(table) => {
            for (key, inner) in table {
                let path = if prefix.is_empty() { key.clone() } else { format!("{prefix}.{key}") };
                keys(&path, inner, into);
            }
        }
        toml::Value::Array(items) if items.iter().any(toml::Value::is_table) => {
            items.iter().for_each(|item| keys(prefix, item, into));
        }
        _ => into.push(prefix.to_owned()),
    }
    into.sort();
    into.dedup();
}

#[test]
fn unmodified_example_equals_the_defaults() {
    let mut config = load_text(&read_deploy_file("framegate.toml"));
    assert!(crate::listeners::plan(&[], &config, &Origins::default()).is_ok());
    config.listeners.clear();
    assert_eq!(config, Config::default());
}

#[test]
fn the_example_shows_defaults_and_every_key() {
    let text = uncommented(&read_deploy_file("framegate.toml"));
    let mut config = load_text(&text);
    let mut documented = Vec::new();
    keys("", &toml::from_str(&text).expect("toml"), &mut documented);

    let mut known = Vec::new();
    let listener = config.listeners.get("http").expect("the http listener");
    assert_eq!((listener.addr.as_deref(), listener.vhost.as_deref()), (Some("127.0.0.1:8080"), Some("/")));
    keys("", &toml::Value::try_from(&config).expect("toml"), &mut known);
    // An account with `topic_rules` or `scopes` has an empty list here. The others show the keys of its elements.
    known.retain(|key| key != "auth.users.permissions" && key != "auth.tokens.permissions");
    // Both forms of a secret are shown, each once.
    assert_eq!(documented, known);
    for key in
        ["auth.users.password_file", "auth.users.password", "auth.tokens.token_file", "auth.tokens.token"]
    {
        assert!(known.iter().any(|k| k == key), "{key}");
    }

    // Each protocol validates its own section.
    if cfg!(feature = "bundle") {
        let protocols = framegate_adaptor_api::internal::protocols().expect("unique protocol names");
        let planned = crate::listeners::plan(&protocols, &config, &Origins::default());
        assert!(planned.is_ok(), "{}", planned.err().map(|e| e.to_string()).unwrap_or_default());
    }
    // Keys without a default are shown with an example.
    let nats = &mut config.storage.jetstream;
    let cluster = &mut config.cluster;
    assert!(nats.max_bytes.take().is_some());
    assert!(config.limits.memory_bytes.take().is_some());
    for text in [&mut nats.user, &mut cluster.node, &mut cluster.advertise] {
        assert!(text.take().is_some());
    }
    for file in [
        &mut nats.password_file,
        &mut nats.authority_file,
        &mut nats.certificate_file,
        &mut nats.key_file,
        &mut cluster.secret_file,
        &mut config.definitions.path,
    ] {
        assert!(file.take().is_some());
    }
    for max in
        [&mut config.limits.connections_max, &mut config.limits.waiters_max, &mut config.http.streams_max]
    {
        assert!(max.take().is_some());
    }
    let engine = config.engines.remove("main").expect("the example engine");
    let EngineSection { kind, servers, topics, client, .. } = engine.clone();
    let group = Some("framegate".to_owned());
    let wire_codec = Some(config.storage.wire_codec.clone());
    let defaults = EngineSection::default();
    assert_eq!(engine, EngineSection { kind, servers, topics, group, wire_codec, client, ..defaults });
    assert!(config.tracing.endpoint.take().is_some());
    assert_eq!(config.tracing.service_name.take().as_deref(), Some("framegate"));
    assert_eq!(config.tracing.protocol.take(), Some(super::OtlpProtocol::Json));
    config.tracing.headers.clear();
    config.placement.clear();
    config.protocols.clear();
    config.listeners.clear();
    config.auth.users.clear();
    config.auth.tokens.clear();
    let jwt = config.auth.jwt.take().expect("the JWT example");
    let JwtSection {
        issuer, audience, jwks_url, jwks_authority_file, jwks_proxy, rabbitmq_scopes, keys, ..
    } = jwt.clone();
    assert_eq!(
        jwt,
        JwtSection {
            issuer,
            audience,
            jwks_url,
            jwks_authority_file,
            jwks_proxy,
            rabbitmq_scopes,
            keys,
            ..JwtSection::default()
        }
    );
    let service = config.auth.http.take().expect("the example of a login service");
    let super::LoginServiceSection { url, token, token_file, authority_file, .. } = service.clone();
    assert_eq!(
        service,
        super::LoginServiceSection { url, token, token_file, authority_file, ..Default::default() }
    );
    config.routes.clear();
    assert_eq!(config, Config::default());
}

#[test]
fn dockerfile_refers_only_to_existing_files() {
    let text = read_deploy_file("Dockerfile");
    let instruction = |line: &'static str| move |l: &str| l.strip_prefix(line).map(str::to_owned);
    let mut installed = Vec::new();
    for copy in text.lines().filter_map(instruction("COPY ")) {
        let parts: Vec<&str> = copy.split_whitespace().collect();
        let (sources, target) = parts.split_at(parts.len() - 1);
        if sources[0] == "--from=build" {
            // The CA bundle comes from the base image.
            if sources[1].starts_with("/etc/ssl/certs/") {
                continue;
            }
            let built = ["/src/target/release/framegate", "/src/THIRD-PARTY-NOTICES.txt"];
            assert!(built.contains(&sources[1]), "COPY {copy}");
            installed.extend(target.iter().map(|t| (*t).to_owned()));
            continue;
        }
        for source in sources {
            assert!(root().join(source).exists(), "COPY {source}");
        }
        installed.extend(target.iter().map(|t| (*t).to_owned()));
    }
    let entry = text.lines().find_map(instruction("ENTRYPOINT ")).expect("an entry point");
    let entry: Vec<String> = serde_json::from_str(&entry).expect("the exec form");
    assert!(installed.contains(&entry[0]));
    for variable in ["ENV FRAMEGATE_CONFIG=", "ENV FRAMEGATE_DEFAULTS="] {
        assert!(installed.contains(&text.lines().find_map(instruction(variable)).expect(variable)));
    }
    assert!(text.lines().any(|l| l.starts_with("USER ") && !l.contains("root")));
    let members = std::fs::read_to_string(root().join("Cargo.toml")).expect("the workspace");
    for folder in ["internal-frame", "storage", "gateway", "adaptors", "web", "tests"] {
        assert!(members.contains(folder) && text.contains(&format!("COPY {folder} {folder}")), "{folder}");
    }
}

#[test]
fn dockerfile_environment_is_valid_configuration() {
    let text = read_deploy_file("Dockerfile");
    let env = text.lines().filter_map(|line| line.strip_prefix("ENV ")?.split_once('='));
    let source = |path: &str| path.replace("/usr/share/framegate", &root().join("deploy").to_string_lossy());
    let env: Vec<(String, String)> = env.map(|(k, v)| (k.to_owned(), source(v))).collect();
    let (config, origins) = load(None, env, &Flags::default()).expect("a configuration");
    if cfg!(feature = "bundle") {
        let protocols = framegate_adaptor_api::internal::protocols().expect("unique protocol names");
        let planned = crate::listeners::plan(&protocols, &config, &origins);
        assert!(planned.is_ok(), "{}", planned.err().map(|e| e.to_string()).unwrap_or_default());
    }
    assert_eq!(config.data_dir, PathBuf::from("/var/lib/framegate"));
    let exposed = text.lines().find_map(|l| l.strip_prefix("EXPOSE ")).expect("ports");
    let ports: Vec<&str> = exposed.split_whitespace().collect();
    assert_eq!(config.listeners.len(), ports.len());
    for listener in config.listeners.values() {
        let addr = listener.addr.as_deref().expect("an address");
        assert!(ports.iter().any(|port| addr == format!("0.0.0.0:{port}")), "{addr}");
    }
}

#[test]
fn systemd_unit_uses_valid_flags() {
    use clap::Parser as _;
    let unit = read_deploy_file("framegate.service");
    let mut commands = 0;
    for line in unit.lines() {
        let Some(command) = line.strip_prefix("ExecStart=").or_else(|| line.strip_prefix("ExecStartPre="))
        else {
            continue;
        };
        assert!(command.starts_with("/usr/local/bin/framegate "));
        assert!(crate::cli::Cli::try_parse_from(command.split_whitespace()).is_ok(), "{command}");
        commands += 1;
    }
    assert_eq!(commands, 1);
}
