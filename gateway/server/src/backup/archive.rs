//! Reads the sections of a backup file, and reports progress and results.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::fd::AsFd as _;
use std::path::Path;

use framegate_broker::backup::{BackupError, SectionHeader, SectionReader, Summary};
use indicatif::HumanBytes;
use serde_json::{Value, json};

pub(super) type Section<'a> = SectionReader<&'a mut BufReader<File>>;

/// A backup file that is being read. It checks that every shard is present exactly once.
pub(super) struct Archive {
    input: BufReader<File>,
    /// The header of the section that was opened last.
    previous: Option<SectionHeader>,
}

impl Archive {
    /// Opens a file, or standard input for `-`.
    pub(super) fn open(path: &Path) -> Result<Self, BackupError> {
        let file = if path == "-" {
            File::from(std::io::stdin().as_fd().try_clone_to_owned()?)
        } else {
            File::open(path)?
        };
        Ok(Self { input: BufReader::new(file), previous: None })
    }

    /// Opens the next section. The previous one must have been read to its end.
    pub(super) fn next_section(&mut self) -> Result<Option<Section<'_>>, BackupError> {
        let expected = self.previous.map_or(0, |header| header.shard + 1);
        let shards = self.previous.map(|header| header.shards);
        if shards == Some(expected) {
            if self.input.fill_buf()?.is_empty() {
                return Ok(None);
            }
            return Err(BackupError::Damaged("unexpected data after the last shard".to_owned()));
        }
        let section = SectionReader::open(&mut self.input).map_err(|error| match error {
            BackupError::NotABackup if expected > 0 => {
                BackupError::Damaged(format!("shard {expected} has no valid header"))
            }
            error => error,
        })?;
        let header = section.header();
        check_position(header, expected, shards)?;
        self.previous = Some(header);
        Ok(Some(section))
    }
}

/// Checks that a section is that of `shard`, and that it agrees with the earlier ones on the number of
/// shards.
pub(super) fn check_position(
    header: SectionHeader,
    shard: u16,
    shards: Option<u16>,
) -> Result<(), BackupError> {
    let shards = shards.unwrap_or(header.shards);
    if (header.shard, header.shards) == (shard, shards) {
        return Ok(());
    }
    Err(BackupError::Damaged(format!(
        "expected shard {shard} of {shards}, found shard {} of {}",
        header.shard, header.shards
    )))
}

/// What the backup of one shard contains.
pub(super) struct ShardReport {
    pub(super) header: SectionHeader,
    pub(super) summary: Summary,
}

impl ShardReport {
    /// Returns a line such as `shard 0: saved and verified 3 messages (1.2 KiB) in vhosts ["/"]`.
    pub(super) fn describe(&self, verb: &str) -> String {
        let Summary { messages, discarded, .. } = self.summary;
        let shard = self.header.shard;
        let bytes = HumanBytes(self.header.body_bytes);
        let mut line = format!("shard {shard}: {verb} and verified {messages} messages ({bytes})");
        if !self.summary.vhosts.is_empty() {
            line += &format!(" in vhosts {:?}", self.vhosts());
        }
        if discarded > 0 {
            line += &format!("; left out {discarded} bodies that a repair had discarded");
        }
        line
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "shard": self.header.shard,
            "time_ms": self.header.time_ms,
            "messages": self.summary.messages,
            "bytes": self.header.body_bytes,
            "discarded": self.summary.discarded,
            "vhosts": self.vhosts(),
        })
    }

    /// Returns the names of the vhosts. The empty name holds server-wide state and is not a vhost.
    fn vhosts(&self) -> Vec<&str> {
        self.summary.vhosts.iter().map(|vhost| vhost.as_str()).filter(|vhost| !vhost.is_empty()).collect()
    }
}
