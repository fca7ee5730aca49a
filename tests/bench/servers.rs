//! Starts framegate and locally installed peers, each in a temporary directory, and stops them on drop.

use std::fs;
use std::io::{self, BufRead as _, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::certificate::Certificate;
use crate::load::body_bytes;
use crate::process::ProcessTree;
use crate::rabbitmq::PortMapper;
use crate::report::Measurement;
use crate::tools::tool_path;

/// Names of the data directory and the ports file.
const DATA_DIR: &str = "data";
const PORTS_FILE: &str = "ports";
const NCHAN_BUFFER_BYTES: usize = 32 << 20;

/// A build of framegate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Binary {
    /// The path of a baseline, which is also its name in the results.
    baseline: Option<&'static str>,
}

impl Binary {
    /// The binary that `FRAMEGATE_BIN` names, or the release build.
    pub(crate) const UNDER_TEST: Self = Self { baseline: None };

    pub(crate) fn baseline(path: String) -> Result<Self, String> {
        if !path.contains('/') || !Path::new(&path).is_file() {
            return Err(format!(
                "invalid --baseline {path:?}: expected the path of a binary, with a directory"
            ));
        }
        Ok(Self { baseline: Some(path.leak()) })
    }

    pub(crate) fn path(self) -> PathBuf {
        let path = self.baseline.map(Into::into).or_else(|| std::env::var_os("FRAMEGATE_BIN"));
        path.map_or_else(|| "target/release/framegate".into(), PathBuf::from)
    }

    /// Starts a server with additional environment variables.
    pub(crate) fn start(self, environment: &[(&str, &str)]) -> io::Result<Server> {
        let home = tempfile::tempdir()?;
        let child = spawn(self, home.path(), environment)?;
        let mut server = Server::started(child, home, self.baseline.unwrap_or("framegate"), None);
        server.find_addresses()?;
        Ok(server)
    }
}

/// A running server.
pub(crate) struct Server {
    child: Child,
    home: TempDir,
    /// The name shown in the results.
    pub(crate) name: &'static str,
    /// `host:port` of its HTTP listener.
    pub(crate) http: String,
    /// `host:port` of its MessageX listener, if it has one.
    pub(crate) messagex: String,
    /// `host:port` of its AMQP listener, if it has one.
    pub(crate) amqp: String,
    /// `host:port` of its EventMesh listener, if it has one.
    pub(crate) eventmesh: String,
    /// `host:port` of its MQTT listener, if it has one.
    pub(crate) mqtt: String,
    /// `host:port` of its Pusher listener, if it has one.
    pub(crate) pusher: String,
    /// `host:port` of its Redis, NATS or bunqueue listener.
    pub(crate) native_address: String,
    /// RabbitMQ's port mapper, which is stopped after the server.
    _mapper: Option<PortMapper>,
}

impl Server {
    /// Wraps a process whose addresses are not known yet.
    pub(crate) fn started(
        child: Child,
        home: TempDir,
        name: &'static str,
        mapper: Option<PortMapper>,
    ) -> Self {
        let [http, messagex, amqp, eventmesh, mqtt, pusher, native_address] = [const { String::new() }; 7];
        Self {
            child,
            home,
            name,
            http,
            messagex,
            amqp,
            eventmesh,
            mqtt,
            pusher,
            native_address,
            _mapper: mapper,
        }
    }

    /// Starts the release binary.
    pub(crate) fn framegate() -> io::Result<Self> {
        Self::framegate_with(&[])
    }

    /// Starts the release binary with additional environment variables.
    pub(crate) fn framegate_with(environment: &[(&str, &str)]) -> io::Result<Self> {
        Binary::UNDER_TEST.start(environment)
    }

    /// Waits for the ports file and reads the listener addresses from it.
    fn find_addresses(&mut self) -> io::Result<()> {
        let ports = self.home.path().join(PORTS_FILE);
        let addresses: serde_json::Value =
            poll_until(|| serde_json::from_slice(&fs::read(&ports).ok()?).ok())
                .ok_or_else(|| io::Error::other("framegate did not start"))?;
        let address = |name: &str| addresses[name].as_str().unwrap_or_default().to_owned();
        self.http = address("http");
        self.messagex = address("messagex");
        self.amqp = address("amqp");
        self.eventmesh = address("eventmesh");
        self.mqtt = address("mqtt");
        self.pusher = address("pusher");
        self.native_address = address("bunqueue");
        Ok(())
    }

    /// Kills the server and starts it again on the same data. Returns when it was started.
    pub(crate) fn respawn(&mut self, environment: &[(&str, &str)]) -> io::Result<Instant> {
        let binary = Binary { baseline: Some(self.name).filter(|name| name.contains('/')) };
        self.child.kill()?;
        self.child.wait()?;
        fs::remove_file(self.home.path().join(PORTS_FILE))?;
        let started = Instant::now();
        self.child = spawn(binary, self.home.path(), environment)?;
        self.find_addresses()?;
        Ok(started)
    }

    /// Like `respawn`, for a server without TLS. Returns the wall-clock and CPU seconds until it is ready.
    pub(crate) fn kill_and_restart(&mut self, environment: &[(&str, &str)]) -> io::Result<(f64, f64)> {
        let started = self.respawn(environment)?;
        poll_until(|| is_ok(&self.http, "/readyz").then_some(()))
            .ok_or_else(|| io::Error::other("framegate did not become ready"))?;
        Ok((started.elapsed().as_secs_f64(), self.tree().cpu_seconds()))
    }

    /// Returns the disk space allocated to the server's files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        disk_usage(self.home.path())
    }

    /// Waits until the data directory has a complete file whose name starts with `prefix`.
    pub(crate) fn wait_for_file(&self, prefix: &str) -> Option<()> {
        let data = self.home.path().join(DATA_DIR);
        poll_until(|| {
            let mut names = fs::read_dir(&data).ok()?.flatten().map(|e| e.file_name().into_string());
            let is_match = |name: &String| name.starts_with(prefix) && !name.ends_with(".tmp");
            names.any(|name| name.is_ok_and(|name| is_match(&name))).then_some(())
        })
    }

    /// Starts nginx with nchan and two workers. It offers TLS and HTTP/2 if it has a certificate.
    pub(crate) fn nchan(certificate: Option<&Certificate>, compresses: bool) -> io::Result<Self> {
        let module = tool_path("nchan", "usr/lib/nginx/modules/ngx_nchan_module.so")?;
        let module = module.display();
        let home = tempfile::tempdir()?;
        let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let dir = home.path().display();
        let tls = certificate.map_or(String::new(), |Certificate { file, key_file, .. }| {
            format!(
                " ssl http2; ssl_protocols TLSv1.3; ssl_certificate {file}; ssl_certificate_key {key_file}"
            )
        });
        let deflate = if compresses { "on" } else { "off" };
        // The buffered messages must fit into nchan's shared memory, and a body must not go to a file.
        let buffer_length = (NCHAN_BUFFER_BYTES / body_bytes()).min(1000);
        let body_buffer_bytes = (2 * body_bytes()).max(16 * 1024);
        let config = format!(
            "load_module {module};\ndaemon off;\npid {dir}/pid;\nerror_log {dir}/error.log;\nworker_processes 2;\n\
             worker_rlimit_nofile 65536;\nevents {{ worker_connections 16384; }}\n\
             http {{ access_log off; client_body_temp_path {dir}/body; proxy_temp_path {dir}/proxy;\n\
             fastcgi_temp_path {dir}/fastcgi; uwsgi_temp_path {dir}/uwsgi; scgi_temp_path {dir}/scgi;\n\
             keepalive_requests 1000000;\nserver {{ listen 127.0.0.1:{port} backlog=8192{tls};\n\
             location = /pub {{ nchan_publisher http; nchan_channel_id $arg_id; nchan_message_buffer_length {buffer_length};\n\
             client_body_buffer_size {body_buffer_bytes}; nchan_deflate_message_for_websocket {deflate};\n\
             nchan_message_timeout 60s; }}\n\
             location = /sub {{ nchan_subscriber eventsource websocket; nchan_channel_id $arg_id;\n\
             nchan_subscriber_first_message newest; }} }} }}\n"
        );
        fs::write(home.path().join("nginx.conf"), config)?;
        let child = Command::new(tool_path("nchan", "usr/sbin/nginx")?)
            .arg("-p")
            .arg(home.path())
            .arg("-c")
            .arg(home.path().join("nginx.conf"))
            .stdout(Stdio::null())
            .stderr(fs::File::create(home.path().join("log"))?)
            .spawn()?;
        let http = format!("127.0.0.1:{port}");
        poll_until(|| std::net::TcpStream::connect(&http).ok())
            .ok_or_else(|| io::Error::other("nginx did not start"))?;
        let mut server = Self::started(child, home, "nchan", None);
        server.http = http;
        Ok(server)
    }

    /// Starts this executable as the null server.
    pub(crate) fn null() -> io::Result<Self> {
        let mut child =
            Command::new(std::env::current_exe()?).arg("null-server").stdout(Stdio::piped()).spawn()?;
        let mut port = String::new();
        if let Some(out) = child.stdout.take() {
            io::BufReader::new(out).read_line(&mut port)?;
        }
        let mut server = Self::started(child, tempfile::tempdir()?, "null", None);
        server.http = format!("127.0.0.1:{}", port.trim());
        Ok(server)
    }

    pub(crate) fn home(&self) -> &Path {
        self.home.path()
    }

    /// Sends a signal, such as `TERM`, without waiting for its effect.
    pub(crate) fn signal(&self, name: &str) -> io::Result<()> {
        Command::new("kill").args(["-s", name, &self.child.id().to_string()]).status().map(drop)
    }

    /// Describes a run that has just ended and that began when the server's CPU time was `cpu_before`.
    pub(crate) fn measurement(&self, count: u64, seconds: f64, cpu_before: f64) -> Measurement {
        let cpu_seconds = self.tree().cpu_seconds() - cpu_before;
        let peak_kib = self.tree().peak_kib();
        Measurement { server: self.name, count, seconds, cpu_seconds, peak_kib, ..Measurement::default() }
    }

    pub(crate) fn tree(&self) -> ProcessTree {
        ProcessTree(self.child.id())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Use SIGTERM, because SIGKILL would orphan the nginx workers.
        let _ = self.signal("TERM");
        let _ = self.child.wait();
    }
}

/// Spawns a server with all listeners on free ports.
fn spawn(binary: Binary, home: &Path, environment: &[(&str, &str)]) -> io::Result<Child> {
    let binary = binary.path();
    let listeners = listener_names(&binary)?;
    Command::new(&binary)
        .envs(environment.iter().copied())
        .args(listeners.iter().flat_map(|name| ["--listen".to_owned(), format!("{name}=127.0.0.1:0")]))
        .arg("--data-dir")
        .arg(home.join(DATA_DIR))
        .arg("--ports-file")
        .arg(home.join(PORTS_FILE))
        .stdout(Stdio::null())
        .stderr(fs::File::create(home.join("log"))?)
        .spawn()
}

/// Returns whether a `GET` request is answered with status 200.
pub(crate) fn is_ok(http: &str, path: &str) -> bool {
    get(http, path).is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
}

/// Returns the raw response, including its head.
pub(crate) fn get(http: &str, path: &str) -> io::Result<String> {
    let mut socket = std::net::TcpStream::connect(http)?;
    write!(socket, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    Ok(response)
}

/// Returns the disk space allocated under `dir`, ignoring files that are deleted during the scan.
fn disk_usage(dir: &Path) -> u64 {
    let entry_size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(entry_size).sum()
}

/// Returns the listeners that are enabled by default, so that each can be moved to a free port.
fn listener_names(binary: &Path) -> io::Result<Vec<String>> {
    let output = Command::new(binary).arg("--check").output().map_err(|e| {
        io::Error::other(format!("{}: {e}; build it with cargo build --release", binary.display()))
    })?;
    let output = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut names = Vec::new();
    let mut lines = output.lines();
    while let Some(line) = lines.next() {
        let name = line.strip_prefix("[listeners.").and_then(|line| line.strip_suffix(']'));
        if let (Some(name), false) = (name, name.is_some() && lines.next() == Some("addr = \"off\"")) {
            names.push(name.to_owned());
        }
    }
    Ok(names)
}

/// Returns a port that is currently unused.
pub(crate) fn free_port() -> io::Result<u16> {
    Ok(free_ports(1)?[0])
}

/// Returns distinct ports that are currently unused.
pub(crate) fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let listeners = (0..count).map(|_| std::net::TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<io::Result<Vec<_>>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

/// Calls `probe` until it returns a value. Returns `None` after 60 seconds.
#[expect(clippy::disallowed_methods, reason = "the state of another process can only be polled")]
pub(crate) fn poll_until<T>(mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        if let Some(value) = probe() {
            return Some(value);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    None
}
