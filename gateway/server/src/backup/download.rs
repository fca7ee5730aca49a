//! `framegate backup`: downloads every shard to a temporary file, verifies it and renames it.
//!
//! A backup to standard output is verified as it is written, so only the exit code shows that it is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, ErrorKind, IsTerminal as _, Read, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use framegate_broker::backup::{BackupError, MAGIC, SectionReader};
use serde_json::{Value, json};

use super::archive::{Archive, ShardReport, check_position};
use crate::cli::Target;
use crate::client::{Api, print_line};
use crate::exit::{Exit, FatalError};
use crate::migrate::CopyProgress;
use crate::terminal;

const DOWNLOAD_BUFFER_BYTES: usize = 256 * 1024;

#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// The file to write; `-` is standard output. An earlier backup is replaced once the new one is verified
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    target: Target,
}

/// A section that is written to the output as it is read.
type Download<'a> = SectionReader<BufReader<Tee<'a>>>;

pub(crate) fn backup(args: &BackupArgs) -> Result<Exit, FatalError> {
    let path = args.file.as_path();
    let to_stdout = path == "-";
    let reports = if to_stdout { write_stdout(&args.target)? } else { write_file(&args.target, path)? };
    let summary = if args.target.json {
        let shards: Value = reports.iter().map(ShardReport::to_json).collect();
        json!({ "file": path.to_string_lossy(), "shards": shards }).to_string()
    } else {
        let shards: Vec<String> = reports.iter().map(|report| report.describe("saved")).collect();
        format!("{}\nbackup complete: {}", shards.join("\n"), path.display())
    };
    if to_stdout {
        terminal::write_stderr(&format!("{summary}\n"));
    } else {
        print_line(&summary)?;
    }
    Ok(Exit::Success)
}

fn write_file(target: &Target, path: &Path) -> Result<Vec<ShardReport>, FatalError> {
    check_replaceable(path)?;
    let api = Api::new(target)?;
    let partial = PartialFile::create(path).map_err(|error| unusable(path, error))?;
    let failed = |error: BackupError| {
        FatalError::failed(format!("cannot back up {} to {}: {error}", api.display_url(), path.display()))
    };
    download(&api, &partial.file, &partial.path, &failed, |section| {
        let mut bar = CopyProgress::new(section.header().shard);
        section.skip(&mut |progress| bar.update(progress))
    })?;
    partial.file.sync_all().map_err(|error| failed(error.into()))?;
    let reports = verify(&partial.path).map_err(failed)?;
    partial.rename_to(path).map_err(|error| failed(error.into()))?;
    Ok(reports)
}

fn write_stdout(target: &Target) -> Result<Vec<ShardReport>, FatalError> {
    if io::stdout().is_terminal() {
        return Err(FatalError::usage("cannot write a backup to a terminal; redirect standard output"));
    }
    let api = Api::new(target)?;
    let failed = |error: BackupError| {
        FatalError::failed(format!("cannot back up {} to standard output: {error}", api.display_url()))
    };
    let output = io::stdout().as_fd().try_clone_to_owned().map_err(|error| failed(error.into()))?;
    let spool = std::env::temp_dir().join("framegate-backup");
    let mut reports = Vec::new();
    download(&api, &File::from(output), &spool, &failed, |section| {
        reports.push(verify_section(section)?);
        Ok(())
    })?;
    Ok(reports)
}

/// Writes every shard to `output`, in order. `read` must read each section to its end. The shards after the
/// first wait in temporary files beside `spool`.
fn download(
    api: &Api,
    output: &File,
    spool: &Path,
    failed: &dyn Fn(BackupError) -> FatalError,
    mut read: impl FnMut(Download<'_>) -> Result<(), BackupError>,
) -> Result<(), FatalError> {
    let set = jiff::Timestamp::now().as_microsecond();
    let request = |shard: u16| {
        let response = api.open(&format!("/admin/v1/shards/{shard}/backup?set={set}"));
        response.map(|response| response.into_body().into_reader())
    };
    let first = open_section(request(0)?, output).map_err(failed)?;
    let shards = first.header().shards;
    // Relays wait until the last shard is requested, so the downloads run concurrently.
    let mut others = Vec::new();
    for shard in 1..shards {
        let response = request(shard)?;
        // Dropping the `PartialFile` unlinks it, so a killed command does not leave it behind.
        let file = PartialFile::create(spool).and_then(|spool| spool.file.try_clone());
        let mut file = file.map_err(|error| unusable(spool, error))?;
        others.push(std::thread::spawn(move || -> Result<File, BackupError> {
            open_section(response, &file)?.skip(&mut |_| {})?;
            file.rewind()?;
            Ok(file)
        }));
    }
    check_position(first.header(), 0, Some(shards)).map_err(failed)?;
    read(first).map_err(failed)?;
    for (shard, other) in (1..shards).zip(others) {
        let file = other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let section = open_section(file.map_err(failed)?, output).map_err(failed)?;
        check_position(section.header(), shard, Some(shards)).map_err(failed)?;
        read(section).map_err(failed)?;
    }
    Ok(())
}

fn unusable(path: &Path, reason: impl std::fmt::Display) -> FatalError {
    FatalError::usage(format!("cannot write {}: {reason}", path.display()))
}

/// Refuses to replace anything but an empty file or an earlier backup.
fn check_replaceable(path: &Path) -> Result<(), FatalError> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(unusable(path, error)),
        Ok(metadata) if !metadata.is_file() => return Err(unusable(path, "it is not a regular file")),
        Ok(_) => {}
    }
    let mut start = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAGIC.len() as u64).read_to_end(&mut start));
    read.map_err(|error| unusable(path, error))?;
    if MAGIC.starts_with(&start) { Ok(()) } else { Err(unusable(path, "it exists and is not a backup")) }
}

/// Opens a section, which is appended to `file` as it is read.
fn open_section(response: impl Read + 'static, file: &File) -> Result<Download<'_>, BackupError> {
    let tee = Tee { response: Box::new(response), file };
    SectionReader::open(BufReader::with_capacity(DOWNLOAD_BUFFER_BYTES, tee))
}

fn verify(path: &Path) -> Result<Vec<ShardReport>, BackupError> {
    let mut archive = Archive::open(path)?;
    let mut reports = Vec::new();
    while let Some(section) = archive.next_section()? {
        reports.push(verify_section(section)?);
    }
    Ok(reports)
}

fn verify_section(section: SectionReader<impl Read>) -> Result<ShardReport, BackupError> {
    let header = section.header();
    let mut bar = CopyProgress::new(header.shard);
    let summary = section.verify(&mut |progress| bar.update(progress))?;
    Ok(ShardReport { header, summary })
}

/// Writes everything that is read from a response to a file.
struct Tee<'a> {
    response: Box<dyn Read>,
    file: &'a File,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.response.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::Interrupted => error,
            _ => io::Error::other(format!("the download was interrupted ({error}); see the server's log")),
        })?;
        self.file.write_all(&buffer[..len])?;
        Ok(len)
    }
}

/// A file beside the destination, which is deleted unless it is renamed.
struct PartialFile {
    path: PathBuf,
    file: File,
}

impl PartialFile {
    fn create(destination: &Path) -> io::Result<Self> {
        let mut path = destination.as_os_str().to_owned();
        // A process id would repeat in a container, where a killed run may have left its file.
        path.push(format!(".{}.partial", jiff::Timestamp::now().as_microsecond()));
        // A backup holds password hashes and webhook secrets.
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(Self { path: path.into(), file })
    }

    fn rename_to(self, destination: &Path) -> io::Result<()> {
        fs::rename(&self.path, destination)?;
        super::sync_parent(destination)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
