//! Where the log of a shard is stored: a journal directory or a JetStream stream.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use framegate_storage::{LogStatus, ShardId, ShardStore, StoreError};
#[cfg(feature = "jetstream")]
use framegate_storage_jetstream::{JetStreamStore, Options as JetStreamOptions};
use framegate_storage_journal::{Journal, Options as JournalOptions, SyncMode as JournalSync};

use crate::config::{Backend, Config, ConfigError, Origins, SyncMode};
use crate::exit::FatalError;

/// The durable storage of one shard. Methods that access it block.
pub(crate) enum Location {
    Journal(Box<JournalOptions>),
    #[cfg(feature = "jetstream")]
    JetStream(Box<JetStreamOptions>),
}

impl Location {
    pub(crate) fn new(config: &Config, shard: u16) -> Result<Self, FatalError> {
        match config.storage.backend {
            Backend::Journal => Ok(Self::journal(config, shard)),
            #[cfg(feature = "jetstream")]
            Backend::JetStream => {
                let options = jetstream_options(config, shard, &Origins::default());
                Ok(Self::JetStream(Box::new(options.map_err(FatalError::usage)?)))
            }
            Backend::Plugin(name) => Err(FatalError::usage(format!(
                "storage.backend = \"{name}\" cannot be accessed offline; expected \"journal\" or \"jetstream\""
            ))),
            _ => Err(FatalError::usage(
                "storage.backend = \"memory\" stores no data; expected \"journal\" or \"jetstream\"",
            )),
        }
    }

    /// Returns the shard's journal, whichever backend is configured.
    pub(super) fn journal(config: &Config, shard: u16) -> Self {
        let mut options = JournalOptions::new(shard_directory(&config.data_dir, shard));
        options.segment_bytes = config.storage.segment_bytes;
        options.sync = match config.storage.sync {
            SyncMode::Group => JournalSync::Group,
            SyncMode::Interval => JournalSync::Interval(Duration::from_millis(config.storage.interval_ms)),
        };
        Self::Journal(Box::new(options))
    }

    pub(crate) fn directory(&self) -> Option<&Path> {
        match self {
            Self::Journal(options) => Some(&options.dir),
            #[cfg(feature = "jetstream")]
            Self::JetStream(_) => None,
        }
    }

    /// Returns whether both certainly name the same storage.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let resolved = |location: &Self| location.directory()?.canonicalize().ok();
        self.to_string() == other.to_string()
            || resolved(self).is_some_and(|dir| resolved(other) == Some(dir))
    }

    /// Opens the store for writing, and creates it if it is missing.
    #[cfg_attr(not(feature = "jetstream"), expect(unused_variables))]
    pub(crate) fn open(&self, address: &str) -> Result<Arc<dyn ShardStore>, FatalError> {
        #[cfg(feature = "faults")]
        let faults = super::faults::from_environment()?;
        match self {
            Self::Journal(options) => {
                #[cfg_attr(not(feature = "faults"), expect(unused_mut))]
                let mut options = JournalOptions::clone(options);
                #[cfg(feature = "faults")]
                {
                    options.faults = faults.journal;
                }
                let journal = Journal::open(options)?;
                journal.verify()?;
                Ok(Arc::new(journal))
            }
            #[cfg(feature = "jetstream")]
            Self::JetStream(options) => {
                let mut options = JetStreamOptions::clone(options);
                options.address = (!address.is_empty()).then(|| address.to_owned());
                #[cfg(feature = "faults")]
                {
                    options.no_fencing = faults.no_fencing;
                }
                Ok(Arc::new(JetStreamStore::open(options)?))
            }
        }
    }

    /// Opens the store without changing it, or returns `None` if it does not exist. With `exclusive`, a store
    /// that is in use or damaged is refused, and a journal stays locked.
    pub(crate) fn open_read_only(&self, exclusive: bool) -> Result<Option<Arc<dyn ShardStore>>, FatalError> {
        match self {
            Self::Journal(options) if !options.dir.exists() => Ok(None),
            Self::Journal(options) => {
                let open = if exclusive { Journal::open_locked_read_only } else { Journal::open_read_only };
                let journal = match open(&options.dir) {
                    Err(StoreError::InUse { .. }) => return Err(self.in_use("another process")),
                    // The directory holds only unrelated files.
                    Err(StoreError::Io { action: "open", path, .. }) if path == options.dir => {
                        return Ok(None);
                    }
                    result => result?,
                };
                if exclusive && journal.status(ShardId(0))? != LogStatus::Unfinished {
                    journal.verify()?;
                }
                Ok(Some(Arc::new(journal)))
            }
            #[cfg(feature = "jetstream")]
            Self::JetStream(options) => {
                let Some(store) = JetStreamStore::open_existing(JetStreamOptions::clone(options))? else {
                    return Ok(None);
                };
                if exclusive {
                    self.check_unused(&store)?;
                }
                Ok(Some(Arc::new(store)))
            }
        }
    }

    pub(super) fn status(&self) -> Result<LogStatus, FatalError> {
        Ok(self.open_read_only(false)?.map_or(Ok(LogStatus::Empty), |store| store.status(ShardId(0)))?)
    }

    /// Deletes the log.
    pub(crate) fn erase(&self) -> Result<(), StoreError> {
        match self {
            Self::Journal(options) => Journal::erase(&options.dir),
            #[cfg(feature = "jetstream")]
            Self::JetStream(options) => JetStreamStore::open_existing(JetStreamOptions::clone(options))?
                .map_or(Ok(()), JetStreamStore::erase),
        }
    }

    /// Refuses a shared store whose owner is alive. After a crash, this waits until the lease has expired.
    #[cfg(feature = "jetstream")]
    #[expect(clippy::disallowed_methods, reason = "the lease of another process can only be polled")]
    fn check_unused(&self, store: &JetStreamStore) -> Result<(), FatalError> {
        use framegate_storage::Ownership as _;
        const POLLS_PER_LEASE: u32 = 8;

        let first = store.owner(ShardId(0))?;
        let since = std::time::Instant::now();
        while !first.released && since.elapsed() < first.lease {
            std::thread::sleep(first.lease / POLLS_PER_LEASE);
            let owner = store.owner(ShardId(0))?;
            if owner.tail != first.tail || store.is_owner_waiting_for_space(ShardId(0)) {
                return Err(self.in_use(&format!("node {:?}", owner.node)));
            }
        }
        Ok(())
    }

    /// Builds the error for storage that `user` is using.
    pub(crate) fn in_use(&self, user: &str) -> FatalError {
        FatalError::usage(format!("{self} is in use by {user}; stop every framegate that uses it first"))
    }

    /// Builds the error for the target of an interrupted migration.
    pub(crate) fn unfinished(&self) -> FatalError {
        StoreError::Unfinished { path: self.to_string().into() }.into()
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Journal(options) => write!(f, "data directory {}", options.dir.display()),
            #[cfg(feature = "jetstream")]
            Self::JetStream(options) => {
                write!(f, "stream {} at {}", options.stream_name(), options.servers.join(","))
            }
        }
    }
}

pub(crate) fn shard_directory(data_dir: &Path, shard: u16) -> PathBuf {
    if shard == 0 { data_dir.to_owned() } else { data_dir.join(format!("shard-{shard}")) }
}

/// Says how to start a server on restored or repaired data. Without its configuration, it may not require a login.
pub(crate) fn start_hint(data_dir: &Path) -> String {
    format!(
        "start with: framegate --data-dir {} --config FILE\n\
         FILE is the original server's configuration; omit --config only if it had none",
        data_dir.display()
    )
}

/// Checks the files that the backend's settings name, without contacting a server.
pub(crate) fn check(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    super::plugin::check(config, origins)?;
    #[cfg(feature = "jetstream")]
    if config.storage.backend == Backend::JetStream {
        let checked = jetstream_options(config, 0, origins)?.check();
        checked.map_err(|error| origins.error("storage.jetstream", "{..}", error.to_string()))?;
    }
    Ok(())
}

#[cfg(feature = "jetstream")]
fn jetstream_options(
    config: &Config,
    shard: u16,
    origins: &Origins,
) -> Result<JetStreamOptions, ConfigError> {
    let section = config.storage.jetstream.clone();
    let has_token = section.has_token();
    let (text, file, key) = if has_token {
        (section.token, section.token_file, "storage.jetstream.token_file")
    } else {
        (section.password, section.password_file, "storage.jetstream.password_file")
    };
    let secret = crate::config::read_secret(&text.0, file.as_deref(), key, origins)?;
    let mut options = JetStreamOptions::new(section.servers);
    options.name = section.name;
    options.shard = shard as u8;
    options.replicas = section.replicas.into();
    options.max_bytes = section.max_bytes;
    options.timeout = Duration::from_millis(section.timeout_ms);
    options.node = config.cluster.node_name();
    options.config_digest = config.placement_digest();
    options.settings = crate::rolling::ClaimSettings::new(config, shard).encode();
    options.lease = Duration::from_millis(config.cluster.lease_ms);
    options.token = has_token.then(|| secret.clone());
    options.password = section.user.is_some().then_some(secret);
    if let Some(path) = file {
        let read = move || crate::config::read_secret("", Some(&path), key, &Origins::default()).ok();
        options.current_password = Some(Arc::new(read));
    }
    options.user = section.user;
    options.credentials_file = section.credentials_file;
    options.nkey_file = section.nkey_file;
    options.tls_first = section.tls_first;
    options.authority_file = section.authority_file;
    options.certificate_file = section.certificate_file;
    options.key_file = section.key_file;
    Ok(options)
}
