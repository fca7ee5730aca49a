//! `framegate serve`: runs a [`Gateway`] with the process's arguments, environment, log and signals.

use std::ffi::OsStr;
use std::io::Write as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::allocator;
use crate::cli::ServeArgs;
use crate::config::{Config, Flags, Origins, load};
use crate::exit::{Exit, FatalError};
use crate::files::{self, OpenFileLimit};
use crate::gateway::{Builder, Gateway};
use crate::http::console_url;
use crate::log::{self, LogHandle};
use crate::reload;
use crate::shutdown::blocking;
use crate::{stderr, terminal};

/// How long the remaining tasks may run after the broker has stopped.
const RUNTIME_STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the start waits for standard output, which may be a log whose reader has stalled.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the server until a signal or a storage failure.
pub(crate) fn serve(args: &ServeArgs) -> Result<Exit, FatalError> {
    let thread_error = |e| FatalError::failed(format!("cannot start threads: {e}"));
    if !args.check {
        stderr::start_writer().map_err(thread_error)?;
    }
    let file = ConfigFile::find(args.config.as_deref());
    if args.check {
        file.notice().into_iter().for_each(terminal::report);
    }
    let (config, origins) = file.load(&args.flags())?;
    let level = config.log.level;
    let format = config.log.format;
    let builder = Gateway::builder().default_listeners(true).loaded_config(config, origins);
    if args.check {
        return check(builder);
    }
    let log = log::start(level, format);
    file.log();
    if cfg!(debug_assertions) {
        tracing::warn!("this is a slow debug build; for production and benchmarks, build with `--release`");
    }
    OpenFileLimit::raise();
    allocator::start_purging().map_err(thread_error)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("framegate-io")
        .build()
        .map_err(thread_error)?;
    let result = runtime.block_on(run(builder, args, file, &log));
    runtime.shutdown_timeout(RUNTIME_STOP_TIMEOUT);
    result
}

/// The configuration file of this process.
#[derive(Clone)]
enum ConfigFile {
    Named(PathBuf),
    InWorkingDirectory,
    None,
}

impl ConfigFile {
    const DEFAULT_PATH: &str = "./framegate.toml";

    /// `flag` is the value of `--config`.
    fn find(flag: Option<&Path>) -> Self {
        match flag.map(Path::to_owned).or_else(|| std::env::var_os("FRAMEGATE_CONFIG").map(PathBuf::from)) {
            Some(path) => Self::Named(path),
            // A broken link must cause an error, and not a server without logins.
            None if Path::new(Self::DEFAULT_PATH).symlink_metadata().is_ok() => Self::InWorkingDirectory,
            None => Self::None,
        }
    }

    /// Describes a file that the user has not named.
    fn notice(&self) -> Option<String> {
        matches!(self, Self::InWorkingDirectory)
            .then(|| format!("using the configuration in {}", Self::DEFAULT_PATH))
    }

    fn log(&self) {
        if let Some(notice) = self.notice() {
            tracing::info!("{notice}");
        }
    }

    /// Loads the configuration from the file, the environment and the flags.
    fn load(&self, flags: &Flags) -> Result<(Config, Origins), FatalError> {
        let path = match self {
            Self::Named(path) => Some(path.as_path()),
            Self::InWorkingDirectory => Some(Path::new(Self::DEFAULT_PATH)),
            Self::None => None,
        };
        let env =
            std::env::vars_os().filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)));
        load(path, env, flags).map_err(FatalError::usage)
    }
}

/// Loads the configuration of a command. `file` is the value of its `--config`.
pub(crate) fn configuration(file: Option<&Path>, flags: &Flags) -> Result<(Config, Origins), FatalError> {
    let file = ConfigFile::find(file);
    file.notice().into_iter().for_each(terminal::report);
    file.load(flags)
}

/// Validates the configuration and prints it with its defaults.
fn check(builder: Builder) -> Result<Exit, FatalError> {
    let setup = builder.prepare()?;
    setup.warnings().iter().for_each(terminal::warn);
    let text = setup.into_effective_config().to_toml().map_err(FatalError::usage)?;
    // The configuration is valid even if standard output is closed.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
    Ok(Exit::Success)
}

async fn run(
    builder: Builder,
    args: &ServeArgs,
    mut file: ConfigFile,
    log: &LogHandle,
) -> Result<Exit, FatalError> {
    // Install the handlers before recovery, so that an early signal still leads to a clean shutdown.
    let install = |kind| signal(kind).map_err(|e| FatalError::failed(format!("cannot handle signals: {e}")));
    let mut terminate = install(SignalKind::terminate())?;
    let mut interrupt = install(SignalKind::interrupt())?;
    let mut hangup = install(SignalKind::hangup())?;

    let (cancel, cancelled) = watch::channel(false);
    let mut starting = pin!(builder.start_unless(cancelled));
    let mut early_signal = None;
    let started = loop {
        let cause = tokio::select! {
            started = &mut starting => break started,
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        };
        early_signal = Some(cause);
        cancel.send_replace(true);
    };
    let gateway = match started {
        Err(FatalError { exit: Exit::Success, message }) => {
            tracing::info!("{message}");
            return Ok(Exit::Success);
        }
        started => started?,
    };
    if let Err(error) = announce(&gateway, args.ports_file.as_deref()).await {
        let _ = gateway.shutdown().await;
        return Err(error);
    }
    if let Some(url) = gateway.node().and_then(|node| console_url(&node)) {
        tracing::info!("the web console is at {url}");
        tracing::info!("the manual is at {url}console/manual/");
    }
    tracing::info!("ready");
    notify_service_manager(&[NotifyState::Ready]);
    let mut is_stopping = early_signal.is_some();
    if let Some(cause) = early_signal {
        notify_service_manager(&[NotifyState::Stopping]);
        gateway.request_stop(cause);
    }
    loop {
        let cause = tokio::select! {
            result = gateway.stopped() => return Ok(result.map(|()| Exit::Success)?),
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
            Some(()) = hangup.recv(), if !is_stopping => {
                // A file that has disappeared is an error, so only a server without one looks again.
                if matches!(file, ConfigFile::None) {
                    file = ConfigFile::find(None);
                    file.log();
                }
                reload_configuration(&gateway, file.clone(), args.flags(), log).await;
                continue;
            }
        };
        is_stopping = true;
        notify_service_manager(&[NotifyState::Stopping]);
        gateway.request_stop(cause);
    }
}

/// Reads the configuration again. If it is invalid, nothing changes.
async fn reload_configuration(gateway: &Gateway, file: ConfigFile, flags: Flags, log: &LogHandle) {
    let Some(node) = gateway.node() else { return };
    let now = NotifyState::monotonic_usec_now().ok();
    notify_service_manager(&[NotifyState::Reloading].into_iter().chain(now).collect::<Vec<_>>());
    let apply = move || {
        let (config, origins) = file.load(&flags)?;
        reload::reload(&node, &config, &origins).map(|pending| (config.log.level, pending))
    };
    match blocking(apply).await {
        Ok((level, pending)) => {
            log.set_level(level);
            if !pending.is_empty() {
                tracing::warn!("these changes need a restart: {}", pending.join(", "));
            }
            tracing::info!("SIGHUP: reloaded the configuration");
        }
        Err(error) => tracing::error!("SIGHUP: keeping the old configuration: {}", error.message),
    }
    notify_service_manager(&[NotifyState::Ready]);
}

/// Reports a state to systemd. Does nothing unless `NOTIFY_SOCKET` is set.
fn notify_service_manager(state: &[NotifyState<'_>]) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let message: String = state.iter().map(|state| state.to_string() + "\n").collect();
    // `sd_notify::notify` does not support abstract sockets.
    let sent = notify_address(&socket)
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address));
    if let Err(error) = sent {
        tracing::warn!("cannot notify the service manager: {error}");
    }
}

/// Parses `NOTIFY_SOCKET`: a path or, on Linux, `@` and the name of an abstract socket.
fn notify_address(socket: &OsStr) -> std::io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let [b'@', name @ ..] = socket.as_encoded_bytes() {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

/// Prints `name addr` lines and writes the ports file.
async fn announce(gateway: &Gateway, ports_file: Option<&Path>) -> Result<(), FatalError> {
    let lines: Vec<_> = gateway.addresses().map(|(name, addr)| format!("{name} {addr}\n")).collect();
    let print = blocking(move || std::io::stdout().write_all(lines.concat().as_bytes()));
    // A closed or stalled standard output must not stop the server.
    let _ = tokio::time::timeout(ANNOUNCE_TIMEOUT, print).await;
    let Some(path) = ports_file else { return Ok(()) };
    let mut first: Vec<_> =
        gateway.addresses().map(|(name, addr)| (name.to_owned(), addr.to_string())).collect();
    first.dedup_by(|later, earlier| later.0 == earlier.0);
    files::write_ports(path, &first)
        .map_err(|e| FatalError::usage(format!("--ports-file {}: cannot be written: {e}", path.display())))
}
