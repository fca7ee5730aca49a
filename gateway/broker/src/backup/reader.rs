//! Verifies and restores a section.

use std::collections::HashSet;
use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use framegate_storage::{BodyRef, Generation, Lsn, ShardStore};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::format::{ChunkDecoder, Kind, take_location};
use super::{BackupError, SectionHeader};
use crate::feed::Run;
use crate::migrate::copy::{apply, copy_state, message_count, parse_body, remove_discarded};
use crate::migrate::digest::live_bodies;
use crate::migrate::writer::TargetWriter;
use crate::migrate::{Progress, SHARD, VerifiedCopy};
use crate::record::{FeedRecord, Record};
use crate::shard::log::recovery::{Recovered, apply_page};
use crate::state::State;
use crate::types::name::Name;

/// The content of a section.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The number of messages, jobs and events.
    pub messages: u64,
    /// The number of messages and plugin values that are left out because a repair had discarded them.
    pub discarded: u64,
    /// The vhosts that have data, in sorted order.
    pub vhosts: Vec<Name>,
}

/// Reads one section, and leaves the input at its end. All methods block.
pub struct SectionReader<R> {
    decoder: ChunkDecoder<R>,
    header: SectionHeader,
    /// The unread part of the current `Bodies` chunk.
    bodies: Bytes,
}

impl<R: Read> SectionReader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn open(input: R) -> Result<Self, BackupError> {
        let mut decoder = ChunkDecoder::start(input)?;
        let header: SectionHeader = serde_json::from_slice(&decoder.expect(Kind::Header)?)
            .map_err(|error| decoder.damaged(&format!("invalid header ({error})")))?;
        if header.shard >= header.shards || !(1..u64::MAX / 2).contains(&header.next_lsn) {
            return Err(decoder.damaged("header field out of range"));
        }
        Ok(Self { decoder, header, bodies: Bytes::new() })
    }

    /// Returns the header.
    pub fn header(&self) -> SectionHeader {
        self.header
    }

    /// Reads the rest of the section, and checks only its checksums.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn skip(mut self, progress: &mut dyn FnMut(Progress)) -> Result<(), BackupError> {
        let mut bytes = 0;
        let total_bytes = self.header.body_bytes;
        loop {
            match self.decoder.next()? {
                (Kind::End, _) => return Ok(()),
                (Kind::Bodies, payload) => bytes = total_bytes.min(bytes + payload.len() as u64),
                _ => {}
            }
            progress(Progress { verifying: false, bytes, total_bytes });
        }
    }

    /// Checks that the section can be restored: it loads the state and parses every body that this refers to.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn verify(mut self, progress: &mut dyn FnMut(Progress)) -> Result<Summary, BackupError> {
        let (state, summary) = self.read_state()?;
        let mut bytes = 0;
        let total_bytes = self.header.body_bytes;
        for owners in live_bodies(&state).chunk_by(|a, b| a.body == b.body) {
            parse_body(self.read_body(owners[0].body)?)?;
            bytes += u64::from(owners[0].body.len);
            progress(Progress { verifying: true, bytes, total_bytes });
        }
        self.read_end().map(|()| summary)
    }

    /// Writes the section to the empty store `target`, and reads it back. No broker can start there until the
    /// copy is committed.
    ///
    /// Cursors that were issued before the backup stay valid. Later ones get a loss notice.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn restore(
        mut self,
        target: Arc<dyn ShardStore>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(Summary, VerifiedCopy), BackupError> {
        let SectionHeader { generation, next_lsn, time_ms, .. } = self.header;
        target.adopt(SHARD, Generation(generation), Lsn(next_lsn))?;
        let mut writer = TargetWriter::claim(target, time_ms)?;
        let (mut state, summary) = self.read_state()?;
        // The source used the following LSNs for other records. Ending its run here, and not at the next
        // start, keeps its later cursors from matching the records that the restore itself writes.
        let run = Run { id: Generation(StdRng::from_os_rng().random()), first: Lsn(next_lsn) };
        apply(&mut state, [Record::Feed(FeedRecord::Run(run))]);

        let fetch = |locations: &[BodyRef]| -> Result<Vec<Bytes>, BackupError> {
            locations.iter().map(|location| self.read_body(*location)).collect()
        };
        let bytes = copy_state(state, time_ms, fetch, &mut writer, progress)?;
        self.read_end()?;
        // As after a crash, the next start skips the sequence numbers that clients of the source may have
        // seen.
        writer.close(false)?;
        let copy = VerifiedCopy { messages: summary.messages, bytes, discarded: summary.discarded, writer };
        Ok((summary, copy))
    }

    fn read_state(&mut self) -> Result<(State, Summary), BackupError> {
        let mut recovered = Recovered::empty(Lsn(self.header.next_lsn));
        let mut locations = loop {
            match self.decoder.next()? {
                (Kind::Page, page) => {
                    apply_page(&page, &mut recovered)
                        .map_err(|error| self.decoder.damaged(&error.to_string()))?;
                }
                (Kind::Discarded, locations) => break locations,
                (kind, _) => return Err(self.decoder.damaged(&format!("unexpected chunk of kind {kind:?}"))),
            }
        };
        let mut state = recovered.state;
        let locations: HashSet<_> = std::iter::from_fn(|| take_location(&mut locations)).collect();
        let discarded = remove_discarded(&mut state, &|body| locations.contains(&body))?;
        let summary = Summary { messages: message_count(&state), discarded, vhosts: state.stored_vhosts() };
        Ok((state, summary))
    }

    fn read_body(&mut self, location: BodyRef) -> Result<Bytes, BackupError> {
        if self.bodies.is_empty() {
            self.bodies = self.decoder.expect(Kind::Bodies)?;
        }
        if take_location(&mut self.bodies) != Some(location) || self.bodies.len() < location.len as usize {
            return Err(self.decoder.damaged("a message has no body"));
        }
        Ok(self.bodies.split_to(location.len as usize))
    }

    fn read_end(&mut self) -> Result<(), BackupError> {
        if !self.bodies.is_empty() {
            return Err(self.decoder.damaged("a body has no message"));
        }
        self.decoder.expect(Kind::End).map(drop)
    }
}
