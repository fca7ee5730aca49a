//! Runs the server as a child process on free ports. Dropping it kills its process group.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Instant;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::http::{self, Client};
use crate::wait::{WAIT_MAX, wait_until, wait_until_logged};

/// Options that contain one of these texts, in any case, need the faults, counters or plugins that only the server
/// under test has.
const TEST_FEATURES: &[&str] = &[
    "framegate_faults",
    "count_allocations",
    "count_conversions",
    "refuse_marked",
    "kind = 'memory'",
    "bystander",
    "datagrams",
    "lines",
    "packets",
    "probe",
    "redis",
    "reversed",
    "sequence",
    "stateful",
    "syslog",
];

/// Options for starting a server.
#[derive(Default, Clone)]
pub struct Options {
    /// Configuration file text.
    pub config: String,
    /// Additional command-line arguments.
    pub args: Vec<String>,
    /// Environment variables.
    pub env: Vec<(String, String)>,
    /// Arguments of the shell's `ulimit`.
    pub ulimit: Option<String>,
    /// The server to run instead of [`binary`].
    pub binary: Option<PathBuf>,
    /// Receives stdout and stderr instead of the log file.
    pub output: Option<Arc<OwnedFd>>,
}

impl Options {
    /// Adds configuration text.
    #[must_use]
    pub fn config(mut self, text: &str) -> Self {
        self.config.push_str(text);
        self
    }

    /// Sets a resource limit, such as `-n 128`.
    #[must_use]
    pub fn ulimit(mut self, arguments: &str) -> Self {
        self.ulimit = Some(arguments.to_owned());
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, key: &str, value: &str) -> Self {
        self.env.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Sends stdout and stderr to `stream`.
    #[must_use]
    pub fn output(mut self, stream: OwnedFd) -> Self {
        self.output = Some(Arc::new(stream));
        self
    }

    /// Returns the binary to start. `PACKAGED_SERVER` replaces the server under test wherever it can.
    fn server(&self) -> PathBuf {
        let packaged = std::env::var_os("PACKAGED_SERVER").filter(|_| !self.needs_test_features());
        self.binary.clone().unwrap_or_else(|| packaged.map_or_else(binary, PathBuf::from))
    }

    fn needs_test_features(&self) -> bool {
        let text = format!("{} {:?} {:?}", self.config, self.args, self.env).to_lowercase();
        TEST_FEATURES.iter().any(|feature| text.contains(feature))
    }
}

/// One reading of `/metrics`.
pub struct Metrics(String);

impl Metrics {
    /// Returns a counter or gauge summed over its labels, or 0 if it is absent.
    #[must_use]
    pub fn sum(&self, name: &str) -> f64 {
        let is_metric = |line: &&str| {
            line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ') || rest.starts_with('{'))
        };
        self.0.lines().filter(is_metric).filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }
}

/// A running server.
pub struct Gateway {
    child: Child,
    home: Arc<TempDir>,
    options: Options,
    listeners: BTreeMap<String, String>,
}

/// Returns the path of the server binary that cargo built for the tests.
#[must_use]
pub fn binary() -> PathBuf {
    let exe = std::env::current_exe().expect("test executable path");
    let dir = exe.parent().and_then(Path::parent).expect("target/PROFILE/deps");
    dir.join("framegate-under-test")
}

impl Gateway {
    /// Starts with default options in a new data directory.
    #[must_use]
    pub fn start() -> Self {
        Self::start_with(Options::default())
    }

    /// Starts in a new data directory and waits until the server is ready.
    #[must_use]
    pub fn start_with(options: Options) -> Self {
        let home = Arc::new(tempfile::tempdir().expect("temporary directory"));
        Self::start_in(home, options)
    }

    /// Starts in a new data directory and waits only until the listeners are bound.
    #[must_use]
    pub fn spawn(options: Options) -> Self {
        Self::spawn_in(Arc::new(tempfile::tempdir().expect("temporary directory")), options)
    }

    fn start_in(home: Arc<TempDir>, options: Options) -> Self {
        let gateway = Self::spawn_in(home, options);
        gateway.wait_until_ready();
        gateway
    }

    fn spawn_in(home: Arc<TempDir>, options: Options) -> Self {
        let ports = home.path().join("ports.json");
        let _ = fs::remove_file(&ports);
        let config = home.path().join("framegate.toml");
        fs::write(&config, &options.config).expect("config written");
        let log =
            fs::OpenOptions::new().create(true).append(true).open(home.path().join("log")).expect("log file");
        let log = options.output.as_ref().map_or(log.into(), |stream| stream.try_clone().expect("output"));
        let binary = options.server();
        let mut command = Command::new(&binary);
        if let Some(limit) = &options.ulimit {
            command = Command::new("sh");
            command.arg("-c").arg(format!("ulimit {limit} && exec \"$0\" \"$@\"")).arg(&binary);
        }
        command.arg("--config").arg(&config).arg("--data-dir").arg(home.path().join("data"));
        command.arg("--ports-file").arg(&ports);
        for name in listener_names() {
            command.arg("--listen").arg(format!("{name}=127.0.0.1:0"));
        }
        command.args(&options.args).envs(options.env.iter().cloned());
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("log")).stderr(log).process_group(0);
        let child = command.spawn().expect("server starts");
        // From here on, a panic kills the server.
        let mut gateway = Self { child, home, options, listeners: BTreeMap::new() };
        gateway.listeners = wait_until("the ports file", || {
            if let Ok(Some(status)) = gateway.child.try_wait() {
                panic!("server exited with {status}: {}", gateway.log());
            }
            serde_json::from_slice(&fs::read(&ports).ok()?).ok()
        });
        gateway
    }

    /// Waits until `/readyz` answers 200 and reports no pause.
    pub fn wait_until_ready(&self) {
        wait_until("ready", || {
            http::try_request(&self.address("http"), "GET", "/readyz", &[], b"")
                .ok()
                .filter(|r| r.status == 200 && !r.text().starts_with("paused"))
        });
    }

    /// Returns the address of a listener.
    ///
    /// # Panics
    /// Panics if the listener is not running.
    #[must_use]
    pub fn address(&self, listener: &str) -> String {
        self.listeners
            .get(listener)
            .unwrap_or_else(|| panic!("no listener {listener}: {:?}", self.listeners))
            .clone()
    }

    /// Returns a client of the `http` listener.
    #[must_use]
    pub fn http(&self) -> Client {
        self.http_on("http")
    }

    /// Returns a client of any HTTP listener.
    #[must_use]
    pub fn http_on(&self, listener: &str) -> Client {
        Client::of_server(self.address(listener), self.listeners.clone(), self.options.server())
    }

    /// Returns a client of the admin API, whose paths are relative to `/admin/v1`.
    #[must_use]
    pub fn admin(&self) -> Client {
        self.http().admin()
    }

    /// Returns a client of RabbitMQ's management API, logged in as `guest`, whose paths are relative to `/api`.
    #[must_use]
    pub fn rabbitmq(&self) -> Client {
        self.http_on("amqp-http").under("/api").password("guest", "guest")
    }

    /// Returns the listener addresses by name.
    #[must_use]
    pub fn listeners(&self) -> &BTreeMap<String, String> {
        &self.listeners
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the directory that contains `data`, `log` and the configuration.
    #[must_use]
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns the server's combined stdout and stderr, including every line that it has logged before this call.
    #[must_use]
    pub fn log(&self) -> String {
        wait_until_logged(self.pid());
        fs::read_to_string(self.home.path().join("log")).unwrap_or_default()
    }

    /// Kills the server and restarts it on the same data.
    #[must_use]
    pub fn kill_and_restart(self) -> Self {
        let options = self.options.clone();
        self.kill_and_restart_with(options)
    }

    /// Kills the server and restarts it on the same data with new options.
    #[must_use]
    pub fn kill_and_restart_with(mut self, options: Options) -> Self {
        self.kill();
        let home = Arc::clone(&self.home);
        drop(self);
        Self::start_in(home, options)
    }

    /// Sends SIGKILL and waits for the process to exit. The log keeps the lines that precede this call.
    pub fn kill(&mut self) {
        wait_until_logged(self.pid());
        self.signal(Signal::SIGKILL);
        let _ = self.child.wait();
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.signal(Signal::SIGTERM);
    }

    /// Sends a signal to the process group. `SIGSTOP` has taken effect when this returns.
    pub fn signal(&self, signal: Signal) {
        let group = Pid::from_raw(i32::try_from(self.child.id()).expect("process id"));
        let _ = killpg(group, signal);
        if signal == Signal::SIGSTOP {
            crate::wait::wait_until_stopped(self.child.id());
        }
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) -> ExitStatus {
        wait_until("the server to exit", || self.child.try_wait().expect("wait for child process"))
    }

    /// Stops the server gracefully and restarts it on the same data.
    #[must_use]
    pub fn restart(mut self) -> Self {
        self.terminate();
        let status = self.wait();
        assert!(status.success(), "clean stop: {status}: {}", self.log());
        let home = Arc::clone(&self.home);
        let options = self.options.clone();
        drop(self);
        Self::start_in(home, options)
    }

    /// Returns a counter or gauge summed over its labels, or 0 if it is absent.
    #[must_use]
    pub fn metric(&self, name: &str) -> f64 {
        self.metrics().sum(name)
    }

    /// Reads all metrics at once, which costs as much as reading one.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics(http::request(&self.address("http"), "GET", "/metrics", &[], b"").text())
    }

    /// Returns the number of allocations that the server's threads make while `work` runs.
    ///
    /// # Panics
    /// Panics unless the server was started with `COUNT_ALLOCATIONS=1`.
    pub fn allocations_during(&self, work: impl FnOnce()) -> f64 {
        let read = || self.metric("framegate_allocator_allocations_total");
        let readings = [read(), read(), read(), read()];
        assert!(readings[0] > 0.0, "the server does not count allocations");
        // A reading allocates too. The cheapest one includes the least background work.
        let overhead = readings.windows(2).map(|pair| pair[1] - pair[0]).fold(f64::MAX, f64::min);
        work();
        read() - readings[3] - overhead
    }

    /// Resident memory in KiB.
    #[must_use]
    pub fn rss_kib(&self) -> u64 {
        self.status_kib("VmRSS:")
    }

    /// The highest resident memory so far, in KiB.
    #[must_use]
    pub fn peak_rss_kib(&self) -> u64 {
        self.status_kib("VmHWM:")
    }

    /// The resident pages of mapped files, such as the program, in KiB.
    #[must_use]
    pub fn file_rss_kib(&self) -> u64 {
        self.status_kib("RssFile:")
    }

    fn status_kib(&self, field: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap_or_default();
        let line = status.lines().find(|l| l.starts_with(field)).unwrap_or_default();
        line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).unwrap_or(0)
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- log of the server ---\n{}", self.log());
        }
    }
}

/// Names of all listeners that are linked in and start by default.
fn listener_names() -> Vec<&'static str> {
    let mut names = vec!["http"];
    for protocol in framegate_adaptor_api::internal::protocols().expect("registry") {
        for mount in protocol.mounts {
            if matches!(mount.default, framegate_adaptor_api::DefaultListener::Port(_)) {
                names.push(mount.name);
            }
        }
    }
    names
}

/// Runs the binary to completion and returns its exit code, stdout and stderr.
///
/// # Panics
/// Panics on timeout.
#[must_use]
pub fn run(args: &[&str], env: &[(&str, &str)], dir: &Path) -> (Option<i32>, String, String) {
    run_binary(&binary(), args, env, dir)
}

/// Does the same as [`run`] with another binary.
#[must_use]
pub fn run_binary(
    binary: &Path,
    args: &[&str],
    env: &[(&str, &str)],
    dir: &Path,
) -> (Option<i32>, String, String) {
    let mut child = Command::new(binary)
        .args(args)
        .env("FRAMEGATE_LISTENERS__AMQP__ADDR", "127.0.0.1:0")
        .envs(env.iter().copied())
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(fs::File::create(dir.join("stdout")).expect("stdout"))
        .stderr(fs::File::create(dir.join("stderr")).expect("stderr"))
        .process_group(0)
        .spawn()
        .expect("binary starts");
    let deadline = Instant::now() + WAIT_MAX;
    let status = wait_until("the command to exit", || {
        if Instant::now() > deadline {
            let _ = child.kill();
        }
        child.try_wait().expect("child")
    });
    let read = |name| fs::read_to_string(dir.join(name)).unwrap_or_default();
    (status.code(), read("stdout"), read("stderr"))
}
