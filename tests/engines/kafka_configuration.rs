//! `--check` with a Kafka engine in the configuration.

use std::path::Path;

use harness::gateway::run_binary;

/// Returns the exit code, standard output and standard error.
fn check(config: &str, env: &[(&str, &str)]) -> (Option<i32>, String, String) {
    let dir = tempfile::tempdir().expect("temporary directory");
    std::fs::write(dir.path().join("f.toml"), config).expect("write");
    let server = Path::new(env!("CARGO_BIN_EXE_framegate-with-kafka"));
    run_binary(server, &["--check", "--config", "f.toml"], env, dir.path())
}

#[test]
fn engines_take_units_and_keep_client_options_as_written() {
    let engine = r#"[engines.main]
kind = "Kafka"
servers = ["localhost:9092"]
topics = ["t"]
discover_ms = "1m"
client.client.id = "LocalHost_ms"
"#;
    let (code, effective, stderr) = check(engine, &[]);
    assert_eq!(code, Some(0), "{stderr}");
    assert!(effective.contains("discover_ms = 60000") && effective.contains("LocalHost_ms"), "{effective}");
}

#[test]
fn check_masks_secrets_and_contacts_no_engine() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
    server.set_nonblocking(true).expect("non-blocking");
    let config = format!(
        "[engines.main]\nkind = 'kafka'\nservers = ['{}']\ntopics = ['#']\n[engines.main.client]\n\
         security.protocol = 'SASL_PLAINTEXT'\nsasl.mechanism = 'SCRAM-SHA-512'\n'sasl.username' = 'app'\n\
         sasl.password = 'hunter2'\nlinger.ms = 2\n",
        server.local_addr().expect("address")
    );
    let (code, stdout, stderr) = check(&config, &[]);
    assert_eq!(code, Some(0), "{stderr}");
    assert!(stdout.contains("\"sasl.password\" = \"***\"") && !stdout.contains("hunter2"), "{stdout}");
    assert!(server.accept().is_err(), "--check connected to the engine");

    let unknown = [("FRAMEGATE_ENGINES__MAIN__CLIENT__LINGERS__MS", "1")];
    let (code, _, stderr) = check(&config, &unknown);
    assert!(code == Some(2) && stderr.contains("lingers.ms") && !stderr.contains("hunter2"), "{stderr}");
}
