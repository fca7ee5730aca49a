//! Tests of the keys for shards, JetStream and clusters.

use super::{Config, Flags, Origins, load};

const NODE: &str = "storage.backend = 'jetstream'\ncluster.secret = 'hunter2'\n";

fn parse(text: &str, env: &[(&str, &str)]) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().expect("temporary file");
    std::fs::write(&file, text).expect("write");
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    load(Some(file.path()), env, &Flags::default()).map(|(config, _)| config).map_err(|e| e.to_string())
}

#[test]
fn invalid_settings_name_the_key_and_hide_secrets() {
    let tls = "tls = { certificate_file = 'c', key_file = 'k' }";
    for (text, expected) in [
        ("shards = 0", "shards = 0: must be from 1 to 64"),
        ("placement.'' = 0", "is empty"),
        ("shards = 2\nplacement.'/' = 2", "placement./ = 2: must be less than shards = 2"),
        ("storage.jetstream.servers = []", "servers = []: must list"),
        ("storage.jetstream.servers = ['http://n']", "\"http://n\": must be nats://HOST:PORT"),
        ("storage.jetstream.servers = ['n:99999']", "\"n:99999\": must be nats://HOST:PORT"),
        ("storage.jetstream.servers = ['nats://u:hunter2@n']", "servers = ***: must not contain credentials"),
        ("storage.jetstream.name = 'a.b'", "name = \"a.b\": must be 1 to 64 letters"),
        ("storage.jetstream.replicas = 6", "replicas = 6: must be from 1 to 5"),
        ("storage.jetstream.user = 'u'", "set either password or password_file"),
        ("storage.jetstream.password = 'hunter2'", "user = (unset): is required"),
        ("storage.jetstream = { token = 'hunter2', token_file = 'f' }", "token = ***: set either"),
        ("storage.jetstream.max_bytes = '1KiB'", "max_bytes = 1024: must be at least 4194304"),
        ("storage.jetstream.key_file = 'k'", "certificate_file = (unset): is required"),
        ("cluster.lease_ms = 1", "lease_ms = 1: must be from 100"),
        ("cluster.spread_after_ms = '2d'", "spread_after_ms = 172800000: must be from 0 to 86400000"),
        ("cluster.node = ''", "cluster.node = \"\": must be 1 to 255"),
        ("cluster.advertise = 'g0'", "advertise = \"g0\": must be HOST:PORT"),
        ("cluster = { secret = 'hunter2', secret_file = 'f' }", "secret = ***: set either"),
        ("cluster.secret = 's'\nlisteners.cluster.addr = '127.0.0.1:0'", "requires storage.backend"),
        ("storage.backend = 'jetstream'\nlisteners.cluster.addr = '127.0.0.1:0'", "cluster.secret = (unset)"),
        (&format!("{NODE}listeners.cluster.addr = '0.0.0.0:7400'"), "requires TLS"),
        (&format!("{NODE}listeners.cluster = {{ addr = '[::]:7400', {tls} }}"), "advertise = (unset)"),
    ] {
        let message = parse(text, &[]).expect_err(text);
        assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
    }
}

#[test]
fn environment_overrides_cluster_keys_and_secrets_are_masked() {
    let env = [
        ("FRAMEGATE_SHARDS", "4"),
        ("FRAMEGATE_PLACEMENT", "{ EU-west = 3 }"),
        ("FRAMEGATE_PLACEMENT__BILLING", "1"),
        ("FRAMEGATE_CLUSTER__NODE", "7"),
        ("FRAMEGATE_CLUSTER__SECRET", "hunter2"),
        ("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", "['n0', 'tls://[::1]:4443']"),
        ("FRAMEGATE_STORAGE__JETSTREAM__USER", "u"),
        ("FRAMEGATE_STORAGE__JETSTREAM__PASSWORD", "hunter2"),
        ("FRAMEGATE_CONVERSION__PREFER_JSON", "false"),
    ];
    let config = parse("vhosts = ['/', 'billing', 'EU-west']", &env).expect("valid");
    assert_eq!(["/", "billing", "EU-west"].map(|vhost| config.shard_of(vhost)), [0, 1, 3]);
    assert_eq!(config.vhosts_of(1), ["billing"]);
    assert_eq!(config.shard_limits().cache_bytes_max, config.limits.cache_bytes_max / 4);
    assert_eq!(config.cluster.node_name(), "7");
    assert!(!config.conversion.prefer_json);
    assert!(!format!("{config:?} {}", config.to_toml().expect("TOML")).contains("hunter2"));
}

#[test]
fn cluster_secret_is_the_first_line_of_its_file() {
    let file = tempfile::NamedTempFile::new().expect("temporary file");
    std::fs::write(&file, "hunter2\n").expect("write");
    let config = parse(&format!("cluster.secret_file = {:?}", file.path()), &[]).expect("valid");
    assert_eq!(config.cluster.read_secret(&Origins::default()), Ok(Some("hunter2".to_owned())));
}

#[test]
#[cfg(feature = "jetstream")]
fn jetstream_lowers_only_the_default_snapshot_threshold() {
    assert_eq!(parse(NODE, &[]).expect("valid").limits.snapshot_log_bytes, 64 << 20);
    let env = [("FRAMEGATE_LIMITS__SNAPSHOT_LOG_BYTES", "268435456")];
    assert_eq!(parse(NODE, &env).expect("valid").limits.snapshot_log_bytes, 256 << 20);
}

#[test]
#[cfg(not(feature = "jetstream"))]
fn missing_jetstream_feature_error_gives_the_build_command() {
    assert!(parse(NODE, &[]).expect_err("refused").contains("--features jetstream"));
}
