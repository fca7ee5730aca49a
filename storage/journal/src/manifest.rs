//! `MANIFEST`: the store's identity, epoch and segment list. Replaced atomically by a rename.
//!
//! ```text
//! framegate-journal 2          format version
//! generation 4f0c1d2e3a4b5c6d  random, fixed at creation
//! epoch 12                     of the newest claim
//! clean 0                      1 after an orderly stop of that claim
//! adopting 5000                first LSN; only while a migration into this journal is unfinished
//! segment 7 5120 4194240       number, first LSN, durable bytes (0: unknown); one line each, since format 2
//! crc 89abcdef                 crc32c of the lines above
//! ```
//! The segment list is updated after a segment is created and before one is deleted, so it can lack segments.
//! It can also name a deleted one, because a full disk must not block a deletion.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use framegate_storage::{Epoch, Generation, Lsn, StoreError};

use crate::bodies::read_file;
use crate::files::{Files, write_all};
use crate::header::FORMAT;
use crate::names;
use crate::segments::Segments;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The format that was read. `store` always writes the current one.
    pub(crate) format: u16,
    pub(crate) generation: Generation,
    pub(crate) epoch: Epoch,
    pub(crate) clean: bool,
    /// The first LSN of an unfinished migration into this journal.
    pub(crate) adopting: Option<Lsn>,
    /// The known segments, by segment number.
    pub(crate) segments: BTreeMap<u32, ListedSegment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListedSegment {
    pub(crate) base: Lsn,
    /// The file holds at least this many synced bytes.
    pub(crate) durable_bytes: u64,
}

impl Manifest {
    pub(crate) fn new(generation: Generation, epoch: Epoch, clean: bool) -> Self {
        Self { format: FORMAT, generation, epoch, clean, adopting: None, segments: BTreeMap::new() }
    }

    /// The synced length recorded for a segment, or 0.
    pub(crate) fn durable_bytes(&self, number: u32) -> u64 {
        self.segments.get(&number).map_or(0, |listed| listed.durable_bytes)
    }

    /// Replaces the segment list. The newest segment's length is final only after an orderly stop.
    pub(crate) fn list(&mut self, segments: &Segments) {
        let all = segments.all();
        let listed = all.iter().enumerate().map(|(index, segment)| {
            let end = segment.end().filter(|_| self.clean || index + 1 < all.len());
            let durable_bytes = end.unwrap_or_else(|| self.durable_bytes(segment.number));
            (segment.number, ListedSegment { base: segment.base, durable_bytes })
        });
        self.segments = listed.collect();
    }

    /// Whether a format 1 manifest records an orderly stop later than the newest segment's epoch.
    pub(crate) fn stopped_after(&self, newest: Epoch) -> bool {
        self.format == 1 && self.clean && newest < self.epoch
    }

    pub(crate) fn encode(&self) -> String {
        let Self { format: _, generation, epoch, clean, adopting, segments } = self;
        let clean = u8::from(*clean);
        let mut lines = format!(
            "framegate-journal {FORMAT}\ngeneration {:016x}\nepoch {epoch}\nclean {clean}\n",
            generation.0
        );
        if let Some(first) = adopting {
            lines += &format!("adopting {first}\n");
        }
        for (number, ListedSegment { base, durable_bytes }) in segments {
            lines += &format!("segment {number} {base} {durable_bytes}\n");
        }
        format!("{lines}crc {:08x}\n", crc32c::crc32c(lines.as_bytes()))
    }

    fn decode(text: &str, path: &Path) -> Result<Self, StoreError> {
        let corrupt = |detail: &str| StoreError::Corrupt {
            file: path.to_owned(),
            offset: 0,
            detail: format!("{detail}; the store cannot be opened without it"),
        };
        let version = text.lines().next().and_then(|line| line.strip_prefix("framegate-journal "));
        let found: u16 =
            version.and_then(|text| text.parse().ok()).ok_or(corrupt("invalid manifest header"))?;
        if found > FORMAT {
            return Err(StoreError::Version { path: path.to_owned(), found, supported: FORMAT });
        }
        let crc_at = text.rfind("crc ").ok_or(corrupt("missing checksum"))?;
        let crc = u32::from_str_radix(text[crc_at + 4..].trim_end(), 16).ok();
        if crc != Some(crc32c::crc32c(&text.as_bytes()[..crc_at])) {
            return Err(corrupt("the checksum does not match"));
        }
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let generation = field("generation").and_then(|text| u64::from_str_radix(text, 16).ok());
        let epoch = field("epoch").and_then(|text| text.parse().ok());
        let adopting = field("adopting").map(|text| text.parse().map(Lsn));
        let segments = text.lines().filter_map(|line| line.strip_prefix("segment ")).map(parse_segment);
        Ok(Self {
            format: found,
            segments: segments.collect::<Option<_>>().ok_or(corrupt("invalid segment line"))?,
            generation: Generation(generation.ok_or(corrupt("missing generation"))?),
            epoch: Epoch(epoch.ok_or(corrupt("missing epoch"))?),
            clean: field("clean") == Some("1"),
            adopting: adopting.transpose().map_err(|_| corrupt("invalid adopting line"))?,
        })
    }

    /// Loads the manifest of `dir`, if it exists.
    pub(crate) fn load(files: &dyn Files, dir: &Path) -> Result<Option<Self>, StoreError> {
        let path = dir.join(names::MANIFEST);
        let file = match files.open(&path, false) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error("open", &path, &error)),
        };
        let bytes = read_file(&*file).map_err(|error| io_error("read", &path, &error))?;
        Self::decode(&String::from_utf8_lossy(&bytes), &path).map(Some)
    }

    /// Atomically and durably replaces the manifest of `dir`.
    pub(crate) fn store(&self, files: &dyn Files, dir: &Path) -> Result<(), StoreError> {
        let path = dir.join(names::MANIFEST);
        let temporary = dir.join(names::temporary(names::MANIFEST));
        let write = || -> io::Result<()> {
            let file = files.create(&temporary)?;
            write_all(&*file, 0, &mut [IoSlice::new(self.encode().as_bytes())])?;
            file.sync()?;
            files.rename(&temporary, &path)?;
            files.sync_dir(dir)
        };
        write().map_err(|error| io_error("replace", &path, &error))
    }
}

fn parse_segment(line: &str) -> Option<(u32, ListedSegment)> {
    let (number, rest) = line.split_once(' ')?;
    let (base, bytes) = rest.split_once(' ')?;
    let listed = ListedSegment { base: Lsn(base.parse().ok()?), durable_bytes: bytes.parse().ok()? };
    Some((number.parse().ok()?, listed))
}

pub(crate) fn io_error(action: &'static str, path: &Path, error: &io::Error) -> StoreError {
    StoreError::Io { action, path: PathBuf::from(path), detail: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_round_trips_and_detects_changed_bytes() {
        let mut manifest = Manifest::new(Generation(0xfeed), Epoch(7), true);
        manifest.segments.insert(3, ListedSegment { base: Lsn(40), durable_bytes: 512 });
        manifest.adopting = Some(Lsn(40));
        let text = manifest.encode();
        let path = Path::new("MANIFEST");
        assert_eq!(Manifest::decode(&text, path).expect("just encoded"), manifest);
        for at in 0..text.len() - 1 {
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'9' { b'8' } else { b'9' };
            let changed = String::from_utf8(bytes).expect("ascii");
            assert!(Manifest::decode(&changed, path).is_err(), "{changed}");
        }
    }

    #[test]
    fn newer_format_is_reported() {
        let text = "framegate-journal 9\nsomething else\n";
        let error = Manifest::decode(text, Path::new("MANIFEST")).expect_err("unsupported format version");
        assert!(matches!(error, StoreError::Version { found: 9, supported: FORMAT, .. }), "{error}");
    }
}
