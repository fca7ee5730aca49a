//! Configures and starts a [`Gateway`].

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use framegate_adaptor_api::Authenticator;
use framegate_adaptor_api::internal::task;
use framegate_storage::ShardStore;
use tokio::sync::watch;

use super::{Error, Gateway};
use crate::config::{Config, Flags, Origins, load, load_text};
use crate::exit::FatalError;
use crate::files::OpenFileLimit;
use crate::shutdown::blocking;
use crate::startup::{Components, Setup};

/// Configures a [`Gateway`]. Settings are validated by [`start`](Self::start).
#[derive(Default)]
#[must_use = "a builder does nothing until `start` is awaited"]
pub struct Builder {
    source: Source,
    overrides: Flags,
    components: Components,
}

/// Where the configuration comes from.
#[derive(Default)]
enum Source {
    #[default]
    Defaults,
    File(PathBuf),
    Text(String),
    /// Merged by the command line, together with its environment and flags.
    Loaded(Box<(Config, Origins)>),
}

impl Builder {
    /// Sets the configuration, in the TOML format of the configuration file. It replaces an earlier one.
    ///
    /// The `[log]` section applies only to the command line: an embedded gateway logs through the program's
    /// `tracing` subscriber.
    pub fn config(mut self, toml: impl Into<String>) -> Self {
        self.source = Source::Text(toml.into());
        self
    }

    /// Like [`config`](Self::config), but reads a file.
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.source = Source::File(path.into());
        self
    }

    pub(crate) fn loaded_config(mut self, config: Config, origins: Origins) -> Self {
        self.source = Source::Loaded(Box::new((config, origins)));
        self
    }

    /// Sets the directory of the journal, overriding the configuration.
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.overrides.data_dir = Some(path.into());
        self
    }

    /// Opens a listener, overriding the configuration. With port 0, [`Gateway::address`] returns the port that
    /// the system chose.
    pub fn listen(mut self, listener: impl Into<String>, address: impl ToString) -> Self {
        self.overrides.listen.push((listener.into(), address.to_string()));
        self
    }

    /// Sets whether the listeners without a configured address open on their default ports, as they do in
    /// `framegate serve`. The default is `false`.
    pub fn default_listeners(mut self, enabled: bool) -> Self {
        self.components.default_listeners = enabled;
        self
    }

    /// Stores all data in `store` instead of the configured backend. The gateway shuts it down when it stops.
    ///
    /// A store holds one shard. For several, register a [`StoragePlugin`](framegate_storage::StoragePlugin).
    pub fn storage(mut self, store: Arc<dyn ShardStore>) -> Self {
        self.components.store = Some(store);
        self
    }

    /// Authenticates the clients of every protocol with `authenticator` instead of the gateway's own users.
    pub fn authenticator(mut self, authenticator: Arc<dyn Authenticator>) -> Self {
        self.components.authenticator = Some(authenticator);
        self
    }

    /// Recovers the stored data, binds the listeners and serves them on the current Tokio runtime, which must
    /// have I/O and timers enabled. If the future is dropped, the gateway finishes starting and shuts down.
    ///
    /// With JetStream, this waits until NATS is available. Dropping the future ends that wait.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, an address or the data directory is in use, or recovery fails.
    pub async fn start(self) -> Result<Gateway, Error> {
        let (_waiting, cancelled) = watch::channel(false);
        Ok(self.start_unless(cancelled).await?)
    }

    /// Like [`start`](Self::start), but stops waiting for NATS once `cancelled` is set or closed. The error
    /// then has `Exit::Success`.
    pub(crate) async fn start_unless(self, cancelled: watch::Receiver<bool>) -> Result<Gateway, FatalError> {
        let setup = blocking(move || self.prepare()).await?;
        // A separate task, because a half-started node has no handle that could stop it.
        let starting = task::run(async {
            setup.start(OpenFileLimit::current(), cancelled).await.map(Gateway::supervise)
        });
        starting.await.map_err(|error| FatalError::failed(format!("cannot start: {error}")))?
    }

    /// Loads and validates the configuration without opening any socket or store. Blocks.
    pub(crate) fn prepare(self) -> Result<Setup, FatalError> {
        let loaded = match self.source {
            Source::Defaults => load(None, [], &self.overrides),
            Source::File(path) => load(Some(&path), [], &self.overrides),
            Source::Text(text) => load_text(&text, &self.overrides),
            Source::Loaded(loaded) => Ok(*loaded),
        };
        let (config, origins) = loaded.map_err(FatalError::usage)?;
        Setup::new(config, &origins, self.components)
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The configuration may contain secrets.
        f.debug_struct("Builder").finish_non_exhaustive()
    }
}
