//! Runs RocketMQ, and the test that uses it, in a network namespace that has only `lo`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs, thread};

use tempfile::TempDir;

/// The name server's address. The port is fixed, because each test has its own network namespace.
pub(crate) const NAME_SERVER: &str = "127.0.0.1:9876";
pub(crate) const ACCESS_KEY: &str = "gateway-user";
pub(crate) const SECRET_KEY: &str = "gateway-secret";
/// The broker's `maxMessageSize`. It is below the default, so that the broker refuses the client's batches.
pub(crate) const MESSAGE_BYTES_MAX: usize = 512 << 10;

const SCRIPTS: &str = env!("CARGO_MANIFEST_DIR");
const ISOLATED_VARIABLE: &str = "FRAMEGATE_TEST_ISOLATED";
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// Installs RocketMQ if necessary, and returns the directory of its jars.
fn install(version: &str) -> String {
    let mut installer = Command::new(format!("{SCRIPTS}/install-rocketmq"));
    let output = installer.arg(version).stderr(Stdio::inherit()).output().expect("installer");
    assert!(output.status.success(), "failed to install RocketMQ {version}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Runs the current test again in a new namespace, where it calls `test` with a running broker.
pub(crate) fn with_broker(version: &'static str, test: impl FnOnce(&mut Broker)) {
    let lib = install(version);
    if env::var_os(ISOLATED_VARIABLE).is_some() {
        let mut broker = Broker { version, lib, dir: TempDir::new().expect("directory"), launcher: None };
        // Version 5 cannot delete a topic without its timer store.
        broker.start("timerWheelEnable=true\n");
        return test(&mut broker);
    }
    let is_root = fs::metadata("/proc/self").expect("procfs").uid() == 0;
    let output = Command::new("unshare")
        .args([if is_root { "-n" } else { "-rn" }, "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"])
        .arg(env::current_exe().expect("test binary"))
        .args(["--exact", thread::current().name().expect("test name")])
        .env(ISOLATED_VARIABLE, "1")
        .output()
        .expect("unshare");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stdout.contains(" 1 passed"), "{stdout}{stderr}");
}

/// A name server and a broker.
pub(crate) struct Broker {
    version: &'static str,
    lib: String,
    dir: TempDir,
    launcher: Option<Child>,
}

impl Broker {
    pub(crate) fn start(&mut self, settings: &str) {
        let settings = format!("maxMessageSize={MESSAGE_BYTES_MAX}\n{settings}");
        fs::write(self.dir.path().join("broker.extra"), settings).expect("settings");
        let mut command = Command::new(format!("{SCRIPTS}/rocketmq"));
        command.arg(self.version).arg(self.dir.path()).stdout(Stdio::piped());
        let stdout = self.launcher.insert(command.spawn().expect("launcher")).stdout.take().expect("pipe");
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || sender.send(BufReader::new(stdout).lines().next().and_then(Result::ok)));
        assert_eq!(receiver.recv_timeout(START_TIMEOUT), Ok(Some("ready".to_owned())));
    }

    /// Starts the stopped broker on its previous data, with ACL enabled so that requests must be signed.
    pub(crate) fn start_with_acl(&mut self) {
        if self.version == "4" {
            let accounts =
                format!("accounts:\n- accessKey: {ACCESS_KEY}\n  secretKey: {SECRET_KEY}\n  admin: true\n");
            fs::write(self.dir.path().join("conf/plain_acl.yml"), accounts).expect("accounts");
            return self.start("aclEnable=true\n");
        }
        self.start(&format!(
            "authenticationEnabled=true\n\
             authenticationMetadataProvider=\
             org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider\n\
             initAuthenticationUser={{\"username\":\"{ACCESS_KEY}\",\"password\":\"{SECRET_KEY}\"}}\n"
        ));
    }

    /// Kills both servers.
    pub(crate) fn stop(&mut self) {
        if let Some(mut launcher) = self.launcher.take() {
            let _ = Command::new("sh").args(["-c", &format!("kill {}", launcher.id())]).status();
            let _ = launcher.wait();
        }
    }

    /// Deletes a topic from the broker and the name server, as RocketMQ's admin tool does.
    pub(crate) fn delete_topic(&self, topic: &str) {
        for (address, code) in [("127.0.0.1:10911", 215), (NAME_SERVER, 216)] {
            let header = serde_json::json!({"code": code, "extFields": {"topic": topic}}).to_string();
            let lengths = [header.len() as u32 + 4, header.len() as u32].map(u32::to_be_bytes);
            let mut stream = TcpStream::connect(address).expect("connection");
            stream.set_read_timeout(Some(START_TIMEOUT)).expect("timeout");
            stream.write_all(&[lengths.as_flattened(), header.as_bytes()].concat()).expect("request");
            let mut len = [0; 4];
            stream.read_exact(&mut len).expect("length");
            let mut response = vec![0; u32::from_be_bytes(len) as usize];
            stream.read_exact(&mut response).expect("response");
            let response: serde_json::Value = serde_json::from_slice(&response[4..]).expect("JSON");
            assert_eq!(response["code"], 0, "version {}: {response}", self.version);
        }
    }

    /// Erases the stopped broker's log from the message that contains `text`, as a power failure can.
    pub(crate) fn cut_log(&self, text: &str) {
        let path = self.dir.path().join("store/commitlog/00000000000000000000");
        let log = fs::read(&path).expect("commit log");
        // Each message starts with its size.
        let mut start = 0;
        loop {
            let len = u32::from_be_bytes(*log[start..].first_chunk().expect("size")) as usize;
            assert!(len > 0, "no message contains {text:?}");
            if len < 1000 && log[start..start + len].windows(text.len()).any(|part| part == text.as_bytes()) {
                break;
            }
            start += len;
        }
        let file = fs::OpenOptions::new().write(true).open(path).expect("commit log");
        file.write_all_at(&vec![0; 64 << 10], start as u64).expect("zeros");
    }

    /// Runs `rocketmq_producer.java`.
    pub(crate) fn send_with_java(&self, topic: &str) {
        let output = Command::new("java")
            .args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", &format!("{}/*", self.lib)])
            // The default of 3 seconds is too short on a busy machine.
            .arg("-Dcom.rocketmq.remoting.client.connect.timeout=30000")
            .args(
                ["user.home", "java.io.tmpdir"].map(|name| format!("-D{name}={}", self.dir.path().display())),
            )
            .args([&format!("{SCRIPTS}/rocketmq_producer.java"), NAME_SERVER, topic])
            .output()
            .expect("java");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.stop();
    }
}
