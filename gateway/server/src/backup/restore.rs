//! `framegate restore`: writes a backup to the journals of an empty data directory.
//!
//! Shard 0 is marked unfinished first and committed last, so no server starts on a partial restore, even
//! after this process was killed.

use std::fs::{self, DirEntry};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use framegate_broker::backup::BackupError;
use framegate_broker::migrate::{MigrationError, VerifiedCopy};
use framegate_storage::{LogStatus, ShardId, ShardStore, StoreError};
use framegate_storage_journal::{Journal, Options};

use super::archive::{Archive, ShardReport};
use crate::client::print_line;
use crate::config::Config;
use crate::exit::{Exit, FatalError};
use crate::migrate::CopyProgress;
use crate::storage::{Surplus, record_shards, shard_directory, start_hint};

/// The only entry of a new file system, which therefore still counts as empty.
const LOST_AND_FOUND: &str = "lost+found";

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The file that `framegate backup` wrote; `-` is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The data directory to create. If it exists, it must be empty
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

pub(crate) fn restore(args: &RestoreArgs) -> Result<Exit, FatalError> {
    let RestoreArgs { file, data_dir } = args;
    let mut target = TargetDirectory::check(data_dir)?;
    let reports = restore_shards(file, &mut target).map_err(|error| {
        let message = format!("cannot restore {} to {}: {error}", file.display(), data_dir.display());
        let message = match target.discard() {
            Ok(()) => message,
            Err(error) => format!("{message}; cannot remove the partial result: {error}"),
        };
        match error {
            BackupError::Copy(MigrationError::Store(_) | MigrationError::Mismatch) => {
                FatalError::storage(message)
            }
            _ => FatalError::failed(message),
        }
    })?;
    let restored = Config { data_dir: data_dir.clone(), shards: reports.len() as u16, ..Config::default() };
    record_shards(&restored, Surplus::Keep)?;
    for report in &reports {
        print_line(&report.describe("restored"))?;
    }
    let settings = match reports.len() {
        1 => String::new(),
        shards => format!(" (set shards = {shards} and the original [placement])"),
    };
    print_line("users, tokens and revocations are as in the backup, so repeat any later changes to them")?;
    print_line(&format!("restore complete; {}{settings}", start_hint(data_dir)))?;
    Ok(Exit::Success)
}

fn restore_shards(file: &Path, target: &mut TargetDirectory<'_>) -> Result<Vec<ShardReport>, BackupError> {
    let mut archive = Archive::open(file)?;
    let mut reports = Vec::new();
    let mut copies = Vec::new();
    while let Some(section) = archive.next_section()? {
        let header = section.header();
        let mut bar = CopyProgress::new(header.shard);
        let (summary, copy) =
            section.restore(target.open(header.shard)?, &mut |progress| bar.update(progress))?;
        reports.push(ShardReport { header, summary });
        copies.push(copy);
    }
    super::sync_parent(target.path)?;
    copies.into_iter().rev().try_for_each(VerifiedCopy::commit)?;
    Ok(reports)
}

/// A data directory that was empty, and the journals that were created in it.
struct TargetDirectory<'a> {
    path: &'a Path,
    existed: bool,
    /// They hold the locks that keep other processes out.
    journals: Vec<Arc<dyn ShardStore>>,
}

impl<'a> TargetDirectory<'a> {
    fn check(path: &'a Path) -> Result<Self, FatalError> {
        let refuse =
            |reason: String| FatalError::usage(format!("cannot restore to {}: {reason}", path.display()));
        let existed = match entries(path).and_then(|mut entries| entries.next().transpose()) {
            Ok(None) => true,
            Ok(Some(entry)) => {
                let name = entry.file_name();
                return Err(refuse(format!(
                    "it is not empty (it contains {name:?}); choose a new directory"
                )));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(refuse(error.to_string())),
        };
        Ok(Self { path, existed, journals: Vec::new() })
    }

    fn open(&mut self, shard: u16) -> Result<Arc<dyn ShardStore>, StoreError> {
        let path = shard_directory(self.path, shard);
        let journal: Arc<dyn ShardStore> = Arc::new(Journal::open(Options::new(&path))?);
        // Another process may have used the directory since the check. Its data must not be discarded.
        if journal.status(ShardId(0))? != LogStatus::Empty {
            return Err(StoreError::NotEmpty { path });
        }
        self.journals.push(Arc::clone(&journal));
        Ok(journal)
    }

    /// Returns the directory to its state before the restore.
    fn discard(&self) -> io::Result<()> {
        if self.journals.is_empty() {
            return Ok(());
        }
        for journal in &self.journals {
            // The content is deleted anyway, so only the end of the journal's threads matters.
            let _ = journal.shutdown();
        }
        for entry in entries(self.path)? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        if self.existed { Ok(()) } else { fs::remove_dir(self.path) }
    }
}

fn entries(directory: &Path) -> io::Result<impl Iterator<Item = io::Result<DirEntry>>> {
    let entries = fs::read_dir(directory)?;
    Ok(entries.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND)))
}
