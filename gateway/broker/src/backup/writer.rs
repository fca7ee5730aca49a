//! Produces the section of a running broker.

use std::sync::Arc;
use std::vec;

use bytes::Bytes;
use framegate_storage::{BodyRef, BodyStatus};

use super::format::{ChunkEncoder, Kind, put_location};
use super::{BackupError, SectionHeader};
use crate::handle::Broker;
use crate::migrate::SHARD;
use crate::migrate::digest::{next_batch, storage_order};
use crate::shard::command::Command;
use crate::shard::log::pin::PinnedState;
use crate::state::{BodyOwner, Export, index};
use crate::types::error::BrokerError;

/// The bytes of a section, in pieces of about 4 MiB, or of one larger body. Iterating blocks the thread.
///
/// The broker keeps running. Until the writer is dropped, it does not reclaim the disk space of the messages
/// in the backup. After an error, the last two items are a piece that tells the reader its cause, and the
/// error.
///
/// # Examples
///
/// ```
/// # use framegate_broker::Broker;
/// # use framegate_broker::backup::SectionWriter;
/// # async fn example(broker: &Broker, mut file: std::fs::File) -> Result<(), Box<dyn std::error::Error>> {
/// for piece in SectionWriter::start(broker, 0, 1).await? {
///     std::io::Write::write_all(&mut file, &piece?)?;
/// }
/// # Ok(())
/// # }
/// ```
pub struct SectionWriter {
    pinned: Arc<PinnedState>,
    encoder: ChunkEncoder,
    stage: Stage,
    bodies: vec::IntoIter<BodyRef>,
    discarded: Vec<BodyRef>,
}

enum Stage {
    Header { shard: u16, shards: u16 },
    Pages(Box<Export>),
    Bodies,
    Ended(Option<BackupError>),
}

impl SectionWriter {
    /// Captures the state of `broker`, which is shard number `shard` of `shards`. The state includes
    /// everything that was confirmed before the call. Cancel-safe.
    ///
    /// # Errors
    /// `Limit` if too many backups are running, and `Stopping` or `StorageFailed` if the broker has stopped.
    pub async fn start(broker: &Broker, shard: u16, shards: u16) -> Result<Self, BrokerError> {
        Ok(Self {
            pinned: broker.ask(Command::Pin).await?,
            encoder: ChunkEncoder::default(),
            stage: Stage::Header { shard, shards },
            bodies: Vec::new().into_iter(),
            discarded: Vec::new(),
        })
    }

    fn next_chunk(&mut self) -> Result<Bytes, BackupError> {
        match &mut self.stage {
            &mut Stage::Header { shard, shards } => self.header(shard, shards),
            Stage::Pages(pages) => {
                if let Some(page) = pages.next() {
                    return self.encoder.encode(Kind::Page, &page);
                }
                self.stage = Stage::Bodies;
                let mut payload = Vec::new();
                self.discarded.iter().for_each(|location| put_location(&mut payload, *location));
                self.encoder.encode(Kind::Discarded, &payload)
            }
            Stage::Bodies | Stage::Ended(_) => {
                let Some(batch) = next_batch(&mut self.bodies, |location| *location) else {
                    self.stage = Stage::Ended(None);
                    return self.encoder.encode(Kind::End, &[]);
                };
                let mut payload = Vec::new();
                for (location, body) in batch.iter().zip(self.pinned.store.fetch(SHARD, &batch)) {
                    put_location(&mut payload, *location);
                    payload.extend_from_slice(&body?);
                }
                self.encoder.encode(Kind::Bodies, &payload)
            }
        }
    }

    /// Lists the bodies to copy, and encodes the header.
    fn header(&mut self, shard: u16, shards: u16) -> Result<Bytes, BackupError> {
        let PinnedState { state, store, generation, next, time_ms } = &*self.pinned;
        let mut bodies = Vec::new();
        state.bodies(&mut |owner, body| {
            // The body of a transient message can be in the log, but the message is not in the snapshot.
            let slot = match owner {
                BodyOwner::Queue(id, seq) => {
                    state.queues.get(index(id.0)).and_then(|queue| queue.slots.get(seq.0))
                }
                BodyOwner::Topic(..) | BodyOwner::Value(_) => None,
            };
            if !slot.is_some_and(|slot| slot.is_transient()) {
                bodies.push(body);
            }
        });
        bodies.sort_by_key(|body| storage_order(*body));
        bodies.dedup();
        let is_discarded =
            |body: &mut BodyRef| matches!(store.body_status(SHARD, *body), BodyStatus::Discarded);
        self.discarded = bodies.extract_if(.., is_discarded).collect();
        let header = SectionHeader {
            shard,
            shards,
            time_ms: *time_ms,
            body_bytes: bodies.iter().map(|body| u64::from(body.len)).sum(),
            generation: generation.0,
            next_lsn: next.0,
        };
        self.bodies = bodies.into_iter();
        self.stage = Stage::Pages(Box::new(Export::new(state.clone(), *time_ms)));
        self.encoder.encode(Kind::Header, &serde_json::to_vec(&header).map_err(std::io::Error::from)?)
    }
}

impl Iterator for SectionWriter {
    type Item = Result<Bytes, BackupError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Stage::Ended(error) = &mut self.stage {
            return error.take().map(Err);
        }
        Some(self.next_chunk().or_else(|error| {
            let notice = self.encoder.encode(Kind::Aborted, error.to_string().as_bytes());
            self.stage = Stage::Ended(Some(error));
            notice
        }))
    }
}
