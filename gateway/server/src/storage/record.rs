//! The record of the shards that have existed, which is kept outside their logs: in the file `SHARDS` of the
//! data directory, or in a stream of its own.
//!
//! Each shard has a random *generation*, which backups and migrations preserve. The record is JSON, in which a `null`
//! generation matches any:
//!
//! ```text
//! {"format":1,"shards":{"0":"8ae6869976667d49","1":"a75d761b4822b397"}}
//! ```
//!
//! If there is no room for the record, the server logs a warning and starts with fewer checks.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use framegate_storage::{Generation, StoreError};
#[cfg(feature = "jetstream")]
use framegate_storage_jetstream::{Catalog, StreamContent};
use framegate_storage_journal::Journal;
use serde::{Deserialize, Serialize};

use super::{Location, shard_directory};
use crate::config::{Config, SHARDS_MAX};
use crate::exit::FatalError;

const FORMAT: u32 = 1;
const FILE_NAME: &str = "SHARDS";

/// The generation of each shard that has existed. `None` stands for any generation.
pub(super) type Generations = BTreeMap<u16, Option<Generation>>;

/// The stored form of the record, in JSON.
#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    /// Generations are in hexadecimal, as in a journal's manifest.
    #[serde(default)]
    shards: BTreeMap<u16, Option<String>>,
}

/// The record as it was read.
#[derive(Default, PartialEq)]
pub(super) struct Record {
    pub(super) exists: bool,
    pub(super) shards: Generations,
    revision: u64,
}

/// What the storage of a shard holds.
#[derive(Clone, PartialEq)]
#[cfg_attr(not(feature = "jetstream"), expect(dead_code))]
pub(super) enum Content {
    Missing,
    /// A stream that has never been claimed.
    Unused,
    /// A stream whose log was purged, with the number of messages in it.
    Purged(u64),
    /// A log with its generation, if that is readable, and the placement digest of its newest claim, if any.
    Log(Option<Generation>, String),
}

/// The shards of a configuration and their record. All methods block.
pub(super) enum Deployment {
    Directory(PathBuf),
    #[cfg(feature = "jetstream")]
    JetStream(Box<Catalog>),
}

impl Deployment {
    pub(super) fn open(config: &Config) -> Result<Self, FatalError> {
        Ok(match Location::new(config, 0)? {
            Location::Journal(options) => Self::Directory(options.dir),
            #[cfg(feature = "jetstream")]
            Location::JetStream(options) => Self::JetStream(Box::new(Catalog::connect(*options)?)),
        })
    }

    pub(super) fn content(&self, shard: u16) -> Result<Content, FatalError> {
        Ok(match self {
            Self::Directory(dir) => Journal::generation(&shard_directory(dir, shard))?
                .map_or(Content::Missing, |generation| Content::Log(Some(generation), String::new())),
            #[cfg(feature = "jetstream")]
            Self::JetStream(catalog) => match catalog.content(shard as u8)? {
                StreamContent::Missing => Content::Missing,
                StreamContent::Unused => Content::Unused,
                StreamContent::Purged { messages } => Content::Purged(messages),
                StreamContent::Log { generation, config_digest } => Content::Log(generation, config_digest),
                _ => Content::Log(None, String::new()),
            },
        })
    }

    pub(super) fn read(&self) -> Result<Record, FatalError> {
        let (revision, bytes) = match self {
            Self::Directory(dir) => match fs::read(dir.join(FILE_NAME)) {
                Ok(bytes) => (0, Some(bytes)),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                    (0, None)
                }
                Err(error) => return Err(io_error("read", dir, &error).into()),
            },
            #[cfg(feature = "jetstream")]
            Self::JetStream(catalog) => catalog.read_record()?,
        };
        let Some(bytes) = bytes else { return Ok(Record { revision, ..Record::default() }) };
        let damaged = |cause: &dyn fmt::Display| {
            FatalError::storage(format!(
                "{self}, which records the shards, is damaged: {cause}; check that no shard is missing, and \
                 delete it, so that the next start records them again"
            ))
        };
        let stored: Stored = serde_json::from_slice(&bytes).map_err(|error| damaged(&error))?;
        if stored.format > FORMAT {
            return Err(FatalError::usage(format!(
                "{self} has format version {}, this version of framegate reads up to {FORMAT}; start the version \
                 that wrote it",
                stored.format
            )));
        }
        let mut shards = Generations::new();
        for (shard, text) in stored.shards {
            if shard >= SHARDS_MAX {
                return Err(damaged(&format_args!("shard {shard} is not below {SHARDS_MAX}")));
            }
            let generation = text.map(|text| u64::from_str_radix(&text, 16)).transpose();
            let invalid = |_| damaged(&format_args!("the generation of shard {shard} is invalid"));
            shards.insert(shard, generation.map_err(invalid)?.map(Generation));
        }
        Ok(Record { exists: true, shards, revision })
    }

    /// Replaces the record `previous`. Returns `false` if another process has changed it since it was read.
    #[cfg_attr(not(feature = "jetstream"), expect(unused_variables))]
    pub(super) fn write(&self, previous: &Record, shards: &Generations) -> Result<bool, StoreError> {
        let mut stored = Stored { format: FORMAT, shards: BTreeMap::new() };
        for (shard, generation) in shards {
            stored.shards.insert(*shard, generation.map(|generation| format!("{:016x}", generation.0)));
        }
        let text = format!("{}\n", serde_json::json!(stored));
        match self {
            Self::Directory(dir) => {
                replace_file(dir, &text).map(|()| true).map_err(|error| io_error("replace", dir, &error))
            }
            #[cfg(feature = "jetstream")]
            Self::JetStream(catalog) => catalog.write_record(previous.revision, text.as_bytes()),
        }
    }
}

/// Names the place of the record.
impl fmt::Display for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(dir) => write!(f, "{}", dir.join(FILE_NAME).display()),
            #[cfg(feature = "jetstream")]
            Self::JetStream(catalog) => write!(f, "stream {}", catalog.record_name()),
        }
    }
}

/// Replaces the file atomically and durably.
fn replace_file(dir: &Path, text: &str) -> io::Result<()> {
    let temporary = dir.join(format!("{FILE_NAME}.tmp"));
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, dir.join(FILE_NAME))?;
    File::open(dir)?.sync_all()
}

fn io_error(action: &'static str, dir: &Path, error: &io::Error) -> StoreError {
    StoreError::Io { action, path: dir.join(FILE_NAME), detail: error.to_string() }
}
