//! Tests of the `[engines]` keys.

use std::collections::BTreeMap;
use std::time::Duration;

use framegate_adaptor_api::WireCodecPlugin;
use framegate_engine::{EngineError, EnginePlugin, EngineSettings, inventory};

use super::{Config, Flags, Origins, load};
use crate::engines::{external_topics, prepare};
use crate::node::collect_adaptors;

/// The kind of a test engine that supports consumer groups.
pub(super) const GROUPED_KIND: &str = "test-grouped";
const ENGINE: &str = "[engines.main]\nkind = 'test-grouped'\nservers = ['k:9092']\ntopics = ['orders.#']\n";

/// An engine that only validates its settings, so that these tests need no cargo feature.
const fn plugin(name: &'static str) -> EnginePlugin {
    fn check(settings: &EngineSettings) -> Result<(), EngineError> {
        match settings.client.get("unknown") {
            Some(_) => Err(EngineError::Invalid("unknown client option \"unknown\"".to_owned())),
            None => Ok(()),
        }
    }
    EnginePlugin::new(name, check, |_| Err(EngineError::Unsupported("clients")))
}

inventory::submit! { plugin(GROUPED_KIND).with_groups() }
inventory::submit! { plugin("test-plain") }

/// Loads a configuration and prepares its engines, as `serve --check` does.
fn check(text: &str, env: &[(&str, &str)]) -> Result<(Config, Origins), String> {
    let file = tempfile::NamedTempFile::new().expect("temporary file");
    std::fs::write(&file, text).expect("write");
    let env = env.iter().map(|(name, value)| (format!("FRAMEGATE_{name}"), (*value).to_owned()));
    let (config, origins) = load(Some(file.path()), env, &Flags::default()).map_err(|e| e.to_string())?;
    let adaptors = collect_adaptors(&config, &Default::default()).expect("adaptors");
    prepare(&config, &adaptors, &origins).map_err(|e| e.to_string())?;
    Ok((config, origins))
}

fn settings(text: &str, env: &[(&str, &str)]) -> EngineSettings {
    let (config, origins) = check(text, env).expect("valid");
    let (name, section) = config.engines.first_key_value().expect("an engine");
    section.client_settings(name, &origins).expect("settings")
}

fn options(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn invalid_values_name_the_key_and_what_is_expected() {
    for (key, value, expected) in [
        ("KIND", "pulsar", "engines.main.kind = \"pulsar\": must be \"kafka\", \"rocketmq\""),
        ("KIND", "", "engines.main.kind = (unset): must be"),
        ("SERVERS", "[]", "servers = []: must list at least one"),
        ("SERVERS", "['k']", "servers = \"k\": must be HOST:PORT"),
        ("SERVERS", "['u:hunter2@k:1']", "servers = ***: must not contain credentials"),
        ("TOPICS", "[]", "topics = []: must list 1 to 256"),
        ("TOPICS", "['']", "topics = \"\": "),
        ("TOPICS", "['a/b']", "topics = \"a/b\": must not contain \"/\""),
        ("VHOST", "billing", "vhost = \"billing\": must be one of vhosts = [\"/\"]; add it to vhosts"),
        ("READ", "some", "read = \"some\": unknown variant `some`, expected `all` or `shared`"),
        ("GROUP", "a b", "group = \"a b\": must be 1 to 249 printable"),
        ("FROM", "now", "expected `earliest` or `latest`"),
        ("PARTITIONS", "0", "partitions = 0: must be from 1 to 10000"),
        ("REPLICAS", "0", "replicas = 0: must be from 1 to 32767, or -1"),
        ("REPLICAS", "-2", "replicas = -2: must be from 1"),
        ("SEND_TIMEOUT_MS", "99", "send_timeout_ms = 99: must be from 100 to 300000"),
        ("DISCOVER_MS", "0", "discover_ms = 0: must be from 10"),
        ("POISON_TOPIC", "bad.#", "poison_topic = \"bad.#\": must be a topic"),
        ("WIRE_CODEC", "avro", "wire_codec = \"avro\": must be \"frame\""),
        ("CLIENT", "{ a.b = 1.5 }", "client.a.b = 1.5: must be a string, an integer or a boolean"),
        ("CLIENT", "{ secret_key = ['hunter2'] }", "client.secret_key = ***: must be a string"),
        ("CLIENT", "{ a.token = 'hunter2', 'a.token' = 'hunter2' }", "client.a.token = ***: is set twice"),
        ("CLIENT", "{ token = 'hunter2', token_file = 'f' }", "token = ***: set either token or token_file"),
        ("CLIENT__TOKEN_FILE", "/nowhere", "client.token_file = \"/nowhere\": cannot be read"),
        ("CLIENT__UNKNOWN", "1", "engines.main = {..}: unknown client option"),
        ("CLINET__SECRET_KEY", "hunter2", "clinet.secret_key = ***: unknown field `clinet`"),
    ] {
        let message = check(ENGINE, &[(&format!("ENGINES__MAIN__{key}"), value)]).expect_err(key);
        assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
    }
    let message = check(&ENGINE.replace("main", "'a b'"), &[]).expect_err("refused");
    assert!(message.contains("engines.\"a b\" = {..}: the name must be 1 to 64"), "{message}");
}

#[test]
fn missing_feature_error_gives_the_build_command() {
    for (kind, is_linked) in [("kafka", cfg!(feature = "kafka")), ("rocketmq", cfg!(feature = "rocketmq"))] {
        match check(ENGINE, &[("ENGINES__MAIN__KIND", kind)]) {
            Ok(_) => assert!(is_linked, "{kind}"),
            Err(message) => {
                assert!(!is_linked && message.ends_with(&format!("--features {kind}")), "{message}");
            }
        }
    }
}

#[test]
fn groups_need_an_engine_that_has_them_and_the_shared_mode() {
    for setting in ["read = \"shared\"", "group = \"g\""] {
        let message = check(&format!("{ENGINE}{setting}"), &[("ENGINES__MAIN__KIND", "test-plain")]);
        assert!(message.expect_err(setting).contains(&format!("{setting}: is not supported by kind")));
    }
    for (setting, group, warnings) in [
        ("", None, 0),
        ("group = 'g'", None, 1),
        ("read = 'shared'", Some("framegate"), 0),
        ("read = 'shared'\ngroup = 'g'", Some("g"), 0),
    ] {
        let (config, origins) = check(&format!("{ENGINE}{setting}"), &[]).expect("valid");
        assert_eq!(
            (config.engines["main"].reader_group(), origins.warnings(&config).len()),
            (group, warnings)
        );
    }
}

#[test]
fn patterns_may_overlap_only_across_vhosts() {
    let second = ENGINE.replace("main", "other").replace("orders.#", "*.paid");
    let text = format!("shards = 2\nvhosts = ['/', 'b']\nplacement.b = 1\n{ENGINE}{second}");
    let message = check(&text, &[]).expect_err("refused");
    assert!(
        message.contains("other.topics = \"*.paid\": overlaps \"orders.#\" of engines.main"),
        "{message}"
    );

    let (config, _) = check(&format!("{text}vhost = 'b'"), &[]).expect("valid");
    for (shard, name) in [(0, "main"), (1, "other")] {
        let engines: Vec<_> =
            external_topics(&config, shard).into_iter().map(|topics| topics.engine).collect();
        assert_eq!(engines, [name]);
    }
}

#[test]
fn a_pattern_may_cover_the_poison_topic() {
    assert_eq!(check(&ENGINE.replace("orders.#", "#"), &[]).err(), None);
}

#[test]
fn raw_codec_is_allowed_only_for_one_engine() {
    let message = check("storage.wire_codec = 'raw'", &[]).expect_err("refused");
    assert!(message.ends_with("\"raw\" can be set only for one engine"), "{message}");
    let (config, _) = check(&format!("{ENGINE}wire_codec = 'raw'"), &[]).expect("valid");
    assert_eq!(config.engines["main"].codec(&config), "raw");
}

#[test]
fn engines_inherit_any_registered_storage_codec() {
    for codec in WireCodecPlugin::all().expect("unique codec names") {
        let (config, _) = check(ENGINE, &[("STORAGE__WIRE_CODEC", codec.name())]).expect("valid");
        assert_eq!(config.engines["main"].codec(&config), codec.name());
    }
}

#[test]
fn client_settings_accept_both_spellings_of_dotted_names() {
    assert_eq!(settings(ENGINE, &[]).replicas, None);
    let client = "[engines.main.client]\n'a.b' = 'text'\na.c = 5\n[engines.main.client.d]\ne = true";
    let settings = settings(&format!("{ENGINE}replicas = 2\nsend_timeout_ms = 500\n{client}"), &[]);
    assert_eq!((settings.replicas, settings.timeout), (Some(2), Duration::from_millis(500)));
    assert_eq!(settings.client, options(&[("a.b", "text"), ("a.c", "5"), ("d.e", "true")]));
}

#[test]
fn environment_overrides_client_options_verbatim() {
    let text =
        format!("{}client = {{ 'sasl.password' = 'a', linger.ms = 1 }}", ENGINE.replace("main", "EU-1"));
    let env = [("ENGINES__EU_1__CLIENT__SASL__PASSWORD", "0x10"), ("ENGINES__EU_1__CLIENT__LINGER__MS", "7")];
    assert_eq!(settings(&text, &env).client, options(&[("linger.ms", "7"), ("sasl.password", "0x10")]));
}

#[test]
fn client_secrets_are_masked_and_can_be_read_from_files() {
    let file = tempfile::NamedTempFile::new().expect("temporary file");
    std::fs::write(&file, "hunter2\nsecond line\n").expect("write");
    for name in ["sasl.password", "sasl.oauthbearer.client.secret", "ssl.key.pem", "secret_key"] {
        let (config, _) = check(&format!("{ENGINE}client.{name} = 'hunter2'"), &[]).expect("valid");
        let printed = format!("{config:?} {}", config.to_toml().expect("TOML"));
        assert!(printed.contains(name) && !printed.contains("hunter2"), "{printed}");

        let text = format!("{ENGINE}client.{name}_file = {:?}\nclient.ca_file = 'ca.pem'", file.path());
        let secret = if name == "ssl.key.pem" { "hunter2\nsecond line\n" } else { "hunter2" };
        assert_eq!(settings(&text, &[]).client, options(&[(name, secret), ("ca_file", "ca.pem")]));
    }
}
