//! Runs a real Kafka broker on loopback.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use framegate_engine::EngineSettings;
use framegate_storage_kafka::rdkafka::ClientConfig;
use framegate_storage_kafka::rdkafka::consumer::{BaseConsumer, Consumer};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::tls_authority::Authority;

pub(crate) const USER: &str = "gateway";
pub(crate) const PASSWORD: &str = "correct-horse";

const START_TIMEOUT: Duration = Duration::from_secs(180);

/// A shell script that runs the broker until standard input closes. The broker therefore stops even if
/// `Broker` is never dropped, because it is in a static or the test is killed.
const LAUNCHER: &str = r#"exec 3<&0; { read -r _ <&3; kill -KILL $$; } & exec "$@""#;

/// A broker with a plaintext and a `SASL_SSL` listener.
pub(crate) struct Broker {
    dir: PathBuf,
    /// A shell process that removes `dir` when its standard input closes.
    cleaner: Child,
    process: Option<Child>,
    port: u16,
    controller_port: u16,
    secure_port: u16,
    pub(crate) authority_file: PathBuf,
}

impl Broker {
    pub(crate) fn start() -> Self {
        let dir = tempfile::tempdir().expect("temporary directory").keep();
        // The retry covers a broker that writes a file just before it is killed.
        let script = r#"read -r _; rm -rf "$1" || { sleep 1; rm -rf "$1"; }"#;
        let cleaner =
            shell(script).arg(&dir).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("sh");

        let authority = Authority::new(&dir, "authority");
        let files = authority.certify("kafka");
        let pem = [files.key, files.certificate].map(|file| fs::read_to_string(file).expect("PEM file"));
        fs::write(dir.join("keystore.pem"), pem.join("\n")).expect("key store");

        let [port, controller_port, secure_port] = free_ports();
        let authority_file = authority.file;
        let mut broker =
            Self { dir, cleaner, process: None, port, controller_port, secure_port, authority_file };
        broker.restart();
        broker
    }

    /// Starts the broker with its previous ports and data, and waits until it answers.
    pub(crate) fn restart(&mut self) {
        self.kill();
        let Self { port, controller_port, secure_port, .. } = *self;
        let probe: BaseConsumer =
            self.client_config().set("reconnect.backoff.max.ms", "200").create().expect("probe");
        let log_path = self.dir.join("broker.log");
        let log = File::create(&log_path).expect("log file");
        let jaas = "sasl.jaas.config=org.apache.kafka.common.security";
        let process = shell(LAUNCHER)
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("kafka"))
            .arg(&self.dir)
            .args([
                port.to_string(),
                controller_port.to_string(),
                format!(
                    "listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port},\
                     SASL_SSL://127.0.0.1:{secure_port}"
                ),
                "ssl.keystore.type=PEM".to_owned(),
                format!("ssl.keystore.location={}/keystore.pem", self.dir.display()),
                "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512".to_owned(),
                format!("listener.name.sasl_ssl.scram-sha-512.{jaas}.scram.ScramLoginModule required;"),
                format!("listener.name.sasl_ssl.plain.{jaas}.plain.PlainLoginModule required user_{USER}=\"{PASSWORD}\";"),
            ])
            .env("KAFKA_SCRAM", format!("SCRAM-SHA-512=[name={USER},password={PASSWORD}]"))
            .stdout(log.try_clone().expect("log file"))
            .stderr(log)
            .spawn();
        let process = self.process.insert(process.expect("sh"));

        let started = Instant::now();
        while !probe.fetch_metadata(None, Duration::from_secs(1)).is_ok_and(|it| !it.brokers().is_empty()) {
            let log = || fs::read_to_string(&log_path).unwrap_or_default();
            let is_running = process.try_wait().expect("status").is_none();
            assert!(is_running && started.elapsed() < START_TIMEOUT, "Kafka did not start:\n{}", log());
        }
        harness::wait_until("the secure listener", || TcpStream::connect(("127.0.0.1", secure_port)).ok());
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // `wait` closes standard input, which makes `LAUNCHER` kill the broker.
            let _ = process.wait();
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the configuration of a client that is independent of the engine.
    pub(crate) fn client_config(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", format!("127.0.0.1:{}", self.port));
        config
    }

    pub(crate) fn settings(&self) -> EngineSettings {
        settings(self.port)
    }

    pub(crate) fn secure_settings(&self) -> EngineSettings {
        settings(self.secure_port)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.kill();
        let _ = self.cleaner.wait();
    }
}

fn settings(port: u16) -> EngineSettings {
    let mut settings = EngineSettings::new(vec![format!("127.0.0.1:{port}")]);
    settings.timeout = harness::wait::WAIT_MAX;
    settings
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script, "sh"]).stdin(Stdio::piped());
    command
}

/// Returns ports below the ephemeral range, which no outgoing connection takes while the broker is down.
fn free_ports() -> [u16; 3] {
    let bind = || TcpListener::bind(("127.0.0.1", SmallRng::from_os_rng().random_range(20_000..30_000))).ok();
    let listeners = [(); 3].map(|()| harness::wait_until("a free port", bind));
    listeners.map(|listener| listener.local_addr().expect("address").port())
}
