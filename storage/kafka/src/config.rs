//! Builds librdkafka configurations from the engine's settings.

use std::ops::RangeInclusive;

use framegate_engine::{EngineError, EngineSettings};
use rdkafka::ClientConfig;
use rdkafka::client::{Client, DefaultClientContext};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaType;

use crate::options;

/// The valid send timeouts. The upper bound is that of `request.timeout.ms`.
const TIMEOUT_MS: RangeInclusive<u128> = 1..=900_000;

const COMMON_DEFAULTS: &[(&str, &str)] = &[
    ("client.id", "framegate"),
    ("allow.auto.create.topics", "false"),
    ("enable.metrics.push", "false"),
    ("socket.keepalive.enable", "true"),
    // Reconnect well within the send timeout once a broker is back.
    ("reconnect.backoff.max.ms", "1000"),
    ("topic.metadata.refresh.interval.ms", "30000"),
];

const PRODUCER_DEFAULTS: &[(&str, &str)] = &[
    ("acks", "all"),
    ("enable.idempotence", "true"),
    // The Java client's partitioner, so that both send a key to the same partition.
    ("partitioner", "murmur2_random"),
    // Batches still form while earlier requests are in flight.
    ("linger.ms", "0"),
    ("message.max.bytes", "1000000"),
    // The caller bounds the bytes in flight.
    ("queue.buffering.max.messages", "0"),
    // With the default of 30 s, a send to a missing topic would be reported as a timeout.
    ("topic.metadata.propagation.max.ms", "250"),
];

const CONSUMER_DEFAULTS: &[(&str, &str)] = &[
    ("isolation.level", "read_committed"),
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("auto.offset.reset", "error"),
    // All partitions share one queue, which exceeds these limits by at most one response per broker.
    ("queued.min.messages", "20000"),
    ("queued.max.messages.kbytes", "4096"),
    ("fetch.max.bytes", "2097152"),
    // The default leaves a drained queue empty for up to a second.
    ("fetch.queue.backoff.ms", "10"),
    // A resumed partition has to wait for the fetch in progress.
    ("fetch.wait.max.ms", "100"),
    ("partition.assignment.strategy", "cooperative-sticky"),
    ("session.timeout.ms", "10000"),
    // Members learn of a rebalance through heartbeats.
    ("heartbeat.interval.ms", "1000"),
];

/// Returns the configuration of the engine's producer, so that a benchmark can compare with a direct one.
///
/// # Errors
/// `Invalid`, with the name of the setting or option.
pub fn producer_config(settings: &EngineSettings) -> Result<ClientConfig, EngineError> {
    let mut config = build(settings, PRODUCER_DEFAULTS, options::PRODUCER)?;
    let timeout_ms = settings.timeout.as_millis().to_string();
    config.set("message.timeout.ms", &timeout_ms).set("request.timeout.ms", timeout_ms);
    Ok(config)
}

/// Returns the configuration of a consumer, without `group.id`.
pub(crate) fn consumer_config(settings: &EngineSettings) -> Result<ClientConfig, EngineError> {
    build(settings, CONSUMER_DEFAULTS, options::CONSUMER)
}

pub(crate) fn admin_config(settings: &EngineSettings) -> Result<ClientConfig, EngineError> {
    let mut config = build(settings, &[], &[])?;
    // An admin client never drains its log queue.
    config.set_log_level(RDKafkaLogLevel::Emerg);
    Ok(config)
}

fn build(
    settings: &EngineSettings,
    defaults: &[(&str, &str)],
    role_options: &[&str],
) -> Result<ClientConfig, EngineError> {
    validate(settings)?;
    let options = options::validate(&settings.client)?;
    let mut config = ClientConfig::new();
    // `tracing` does the filtering, and librdkafka writes debug lines only with the option `debug`.
    config.set_log_level(RDKafkaLogLevel::Debug);
    config.set("bootstrap.servers", settings.servers.join(","));
    config.set("socket.timeout.ms", settings.timeout.as_millis().clamp(5_000, 300_000).to_string());
    for (name, value) in COMMON_DEFAULTS.iter().chain(defaults) {
        config.set(*name, *value);
    }
    if !options.contains_key("ssl.ca.pem") {
        // The bundled OpenSSL does not know where the system keeps its trust store.
        config.set("ssl.ca.location", "probe");
    }
    for (name, value) in options {
        if options::COMMON.contains(&name) || role_options.contains(&name) {
            config.set(name, value);
        }
    }
    Ok(config)
}

fn validate(settings: &EngineSettings) -> Result<(), EngineError> {
    let invalid = |message| Err(EngineError::Invalid(message));
    if settings.servers.is_empty() {
        return invalid("invalid servers []: expected at least one host:port".to_owned());
    }
    if let Some(server) = settings.servers.iter().find(|server| !is_address(server)) {
        return invalid(format!("invalid server {server:?}: expected host:port"));
    }
    let timeout_ms = settings.timeout.as_millis();
    if !TIMEOUT_MS.contains(&timeout_ms) {
        let (min, max) = TIMEOUT_MS.into_inner();
        return invalid(format!("invalid send_timeout_ms {timeout_ms}: expected {min} to {max}"));
    }
    match settings.replicas {
        Some(replicas @ (0 | 32_768..)) => {
            invalid(format!("invalid replicas {replicas}: expected 1 to 32767"))
        }
        _ => Ok(()),
    }
}

fn is_address(server: &str) -> bool {
    server.rsplit_once(':').is_some_and(|(host, port)| {
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte);
        !host.is_empty() && host.bytes().all(is_legal) && port.parse::<u16>().is_ok_and(|port| port != 0)
    })
}

/// Validates the settings without contacting a broker.
pub(crate) fn check(settings: &EngineSettings) -> Result<(), EngineError> {
    for (mut config, kind) in [
        (producer_config(settings)?, RDKafkaType::RD_KAFKA_PRODUCER),
        (consumer_config(settings)?, RDKafkaType::RD_KAFKA_CONSUMER),
    ] {
        // Only creating a client finds conflicting options and unreadable certificates.
        config.remove("bootstrap.servers");
        let native = config.create_native_config().map_err(creation_error)?;
        Client::new(&config, native, kind, DefaultClientContext).map_err(creation_error)?;
    }
    Ok(())
}

/// Converts the error of creating a client. The `Display` of `ClientConfig` would include the value.
pub(crate) fn creation_error(error: KafkaError) -> EngineError {
    let reason = match error {
        KafkaError::ClientConfig(_, reason, ..) | KafkaError::ClientCreation(reason) => reason,
        error => error.to_string(),
    };
    EngineError::Invalid(format!("invalid client options: {}", reason.trim_end()))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;

    fn settings(options: &[(&str, &str)]) -> EngineSettings {
        let mut settings = EngineSettings::new(vec!["127.0.0.1:9092".to_owned()]);
        settings.client = options.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        settings
    }

    #[track_caller]
    fn assert_refused(settings: &EngineSettings, expected: &str) {
        let error = check(settings).unwrap_err();
        assert!(matches!(&error, EngineError::Invalid(message) if message.contains(expected)), "{error:?}");
        assert!(!error.to_string().contains("hunter2"), "{error} reveals a secret");
    }

    #[test]
    fn check_contacts_no_server() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        check(&EngineSettings::new(vec![listener.local_addr().unwrap().to_string()])).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }

    #[test]
    fn librdkafka_knows_every_allowed_option() {
        for name in [options::COMMON, options::PRODUCER, options::CONSUMER].concat() {
            if let Err(error) = ClientConfig::new().set(name, "1").create_native_config() {
                assert!(!error.to_string().contains("No such configuration property"), "{error}");
            }
        }
    }

    #[test]
    fn options_override_defaults_of_their_own_client_only() {
        let settings =
            settings(&[("queue.buffering.max.ms", "7"), ("fetch.min.bytes", "9"), ("client.id", "a")]);
        check(&settings).unwrap();
        let producer = producer_config(&settings).unwrap();
        let consumer = consumer_config(&settings).unwrap();
        let names = ["linger.ms", "fetch.min.bytes", "client.id", "acks"];
        assert_eq!(names.map(|name| producer.get(name)), [Some("7"), None, Some("a"), Some("all")]);
        assert_eq!(names.map(|name| consumer.get(name)), [None, Some("9"), Some("a"), None]);
    }

    #[test]
    fn options_that_break_guarantees_are_refused() {
        for name in [
            "acks",
            "request.required.acks",
            "enable.idempotence",
            "enable.auto.commit",
            "isolation.level",
            "auto.offset.reset",
            "group.id",
            "bootstrap.servers",
        ] {
            assert_refused(&settings(&[(name, "1")]), &format!("{name:?}: it cannot be set"));
        }
        assert_refused(&settings(&[("partitioner", "random")]), "equal keys");
    }

    #[test]
    fn unknown_options_and_bad_values_are_refused() {
        assert_refused(
            &settings(&[("sasl.pasword", "hunter2")]),
            "unsupported client option \"sasl.pasword\"",
        );
        assert_refused(&settings(&[("sasl.password", "hunter2\0")]), "NUL");
        assert_refused(&settings(&[("compression.type", "rar")]), "\"rar\"");
        assert_refused(&settings(&[("linger.ms", "1"), ("queue.buffering.max.ms", "2")]), "set twice");
        assert_refused(&settings(&[("max.in.flight", "6")]), "max.in.flight");
    }

    #[test]
    fn incomplete_security_options_are_refused() {
        let sasl = ("security.protocol", "SASL_SSL");
        let ssl = ("security.protocol", "ssl");
        assert_refused(&settings(&[("sasl.password", "hunter2")]), "requires \"security.protocol\"");
        assert_refused(&settings(&[("ssl.ca.location", "ca.pem")]), "requires \"security.protocol\"");
        assert_refused(&settings(&[sasl]), "missing client option \"sasl.mechanism\"");
        assert_refused(&settings(&[sasl, ("sasl.mechanism", "GSSAPI")]), "expected PLAIN");
        assert_refused(&settings(&[sasl, ("sasl.mechanism", "PLAIN")]), "\"sasl.username\"");
        assert_refused(&settings(&[ssl, ("ssl.ca.location", "missing/ca.pem")]), "ssl.ca.location");
        assert_refused(&settings(&[ssl, ("ssl.key.pem", "hunter2")]), "ssl.key.pem");
    }

    #[test]
    fn bad_settings_are_refused() {
        assert_refused(&EngineSettings::new(Vec::new()), "invalid servers");
        for server in ["localhost", ":9092", "localhost:0", "localhost:1,localhost:2", "ssl://localhost:1"] {
            assert_refused(&EngineSettings::new(vec![server.to_owned()]), server);
        }
        let mut bad = settings(&[]);
        bad.replicas = Some(0);
        assert_refused(&bad, "invalid replicas 0");
        bad.timeout = Duration::ZERO;
        assert_refused(&bad, "invalid send_timeout_ms 0");
    }
}
