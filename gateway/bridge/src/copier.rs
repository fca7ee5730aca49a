//! Copies the records of a partition into the broker, together with the partition's next offset.
//!
//! A record that cannot be decoded or stored becomes a *poison event* on the poison topic, so that it does
//! not block its partition.

use std::sync::Arc;

use framegate_broker::BrokerError;
use framegate_broker::external::ExternalMessage;
use framegate_engine::{Partition, Record, RecordPosition};

use crate::context::{Context, is_permanent, is_shutdown};
use crate::format::RecordFormat;
use crate::history::{History, Mark};
use crate::offsets::OffsetStore;

/// The records that one poll returned for a partition.
#[derive(Default)]
pub(crate) struct PartitionBatch {
    pub(crate) records: Vec<(RecordPosition, Record)>,
    /// The offset that follows the batch.
    pub(crate) next: u64,
}

/// How far a batch was copied.
pub(crate) struct CopyOutcome {
    /// The history, up to the first offset that is not durable in the broker.
    pub(crate) history: History,
    /// Whether some records were copied.
    pub(crate) has_progress: bool,
    /// Why the broker refused the next record.
    pub(crate) refusal: Option<BrokerError>,
}

enum Content {
    /// A tombstone that is not delivered. It only advances the offset.
    Tombstone,
    Event(ExternalMessage),
    Poison(ExternalMessage),
}

/// A decoded record. The original is kept in case it has to become a poison event.
struct Entry {
    position: RecordPosition,
    record: Record,
    size: usize,
    mark: Mark,
    content: Content,
}

pub(crate) struct Copier {
    context: Arc<Context>,
    offsets: OffsetStore,
}

impl Copier {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { offsets: OffsetStore::new(&context), context }
    }

    /// Copies as many records as the broker accepts, in order.
    pub(crate) async fn copy(
        &self,
        partition: &Partition,
        mut history: History,
        batch: PartitionBatch,
    ) -> CopyOutcome {
        let mut entries: Vec<_> =
            batch.records.into_iter().map(|(at, record)| self.decode(at, record)).collect();
        let offset_at = |entries: &[Entry], index| {
            entries.get(index).map_or(batch.next, |entry: &Entry| entry.position.offset)
        };
        let mut start = 0;
        let mut len = entries.len();
        loop {
            let end = entries.len().min(start + len);
            let next = offset_at(&entries, end);
            let error = match self.commit(partition, &mut history, &entries[start..end], next).await {
                Ok(()) if end == entries.len() => {
                    return CopyOutcome { history, has_progress: true, refusal: None };
                }
                Ok(()) => {
                    (start, len) = (end, (end - start) * 2);
                    continue;
                }
                Err(error) => error,
            };
            // A commit is atomic, so halving finds the record that is refused, or the part that fits.
            if end - start > 1 && !is_shutdown(&error) && !matches!(error, BrokerError::Blocked { .. }) {
                len = (end - start) / 2;
            } else if !(end > start
                && is_permanent(&error)
                && self.replace_refused(&mut entries[start], &error))
            {
                return CopyOutcome { history, has_progress: start > 0, refusal: Some(error) };
            }
        }
    }

    fn decode(&self, position: RecordPosition, record: Record) -> Entry {
        let content =
            if !self.context.settings.delivers_tombstones && RecordFormat::is_bare_tombstone(&record) {
                let hint = "set tombstones = \"deliver\" to receive them";
                self.context.stats.warn("skipping records with a null value", &position.partition, &hint);
                Content::Tombstone
            } else {
                match self.context.format.decode(&position, &record) {
                    Ok(message) => Content::Event(message),
                    Err(error) => self.poison(&position, &record, &error.to_string()),
                }
            };
        Entry { mark: Mark::new(position.offset, &record), position, size: record.size(), record, content }
    }

    /// Turns an event that can never be stored into a poison event, and then into one without its value, and
    /// then without its key and headers. Returns `false` if nothing is left to try.
    fn replace_refused(&self, entry: &mut Entry, error: &BrokerError) -> bool {
        let reason = match entry.content {
            Content::Event(_) => error.to_string(),
            Content::Poison(_) if entry.record.value.is_some() => {
                let omitted = entry.record.value.take().unwrap_or_default().len();
                format!("{error}; the value of {omitted} bytes is omitted")
            }
            Content::Poison(_) if entry.record.size() > 0 => {
                entry.record = Record::default();
                format!("{error}; the record of {} bytes is omitted", entry.size)
            }
            Content::Poison(_) | Content::Tombstone => return false,
        };
        entry.content = self.poison(&entry.position, &entry.record, &reason);
        true
    }

    fn poison(&self, position: &RecordPosition, record: &Record, reason: &str) -> Content {
        self.context.stats.warn("moving a record to the poison topic", &position.partition, &reason);
        let frame = RecordFormat::poison_event(position, record, reason);
        Content::Poison(ExternalMessage::new(self.context.settings.poison_topic.clone(), frame))
    }

    /// Stores the entries' events and the offset `next` atomically, and then updates the history and the
    /// partition's counters.
    async fn commit(
        &self,
        partition: &Partition,
        history: &mut History,
        entries: &[Entry],
        next: u64,
    ) -> Result<(), BrokerError> {
        let mut extended = history.clone();
        extended.extend(entries.iter().map(|entry| entry.mark), next);
        let mut batch = self.offsets.batch(partition, &extended);
        for entry in entries {
            if let Content::Event(message) | Content::Poison(message) = &entry.content {
                batch.push_external(message.clone());
            }
        }
        self.offsets.commit(&self.context, batch).await?;
        *history = extended;
        self.context.stats.update_partition(partition, |status| {
            status.next_offset = Some(next);
            for entry in entries {
                status.records_read += 1;
                status.bytes_read += entry.size as u64;
                status.skipped += u64::from(matches!(entry.content, Content::Tombstone));
                status.poisoned += u64::from(matches!(entry.content, Content::Poison(_)));
            }
        });
        Ok(())
    }
}
