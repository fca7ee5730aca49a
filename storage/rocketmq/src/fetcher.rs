//! Pulls the messages of one queue for a reader, within the reader's memory budget.

use std::collections::VecDeque;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use framegate_engine::{EngineError, Partition, ReadEvent, RecordPosition};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::command::{COMMAND_BYTES_MAX, Malformed, Request, RequestCode, Response, status};
use crate::connection::HOLD_TIME_MAX;
use crate::message::Message;

/// The responses that a reader buffers, in all its partitions together.
pub(crate) const BUFFER_BYTES_MAX: usize = 32 << 20;
const _: () = assert!(BUFFER_BYTES_MAX >= COMMAND_BYTES_MAX + CHUNK_OVERHEAD_BYTES);
const CHUNK_OVERHEAD_BYTES: usize = 1024;

/// The messages to request per pull. By default, a broker returns at most 32, or 8 if they are not in its
/// page cache.
const PULL_MESSAGES_MAX: u32 = 1024;
/// The bytes to request per pull. The first message of a response may be larger.
const PULL_BYTES_MAX: usize = 256 << 10;
const LONG_POLL_TIME: Duration = Duration::from_secs(9);
const FLAG_LONG_POLL: u32 = 2;
const FLAG_SUBSCRIPTION: u32 = 4;

const RETRY_DELAY: Duration = Duration::from_secs(1);
const EMPTY_RESPONSE_DELAY: Duration = Duration::from_millis(50);

/// The result of one pull.
pub(crate) struct Chunk {
    pub(crate) queue: Partition,
    pub(crate) fetcher_id: u64,
    pub(crate) messages: VecDeque<Message>,
    /// An event to return after the messages.
    pub(crate) event: Option<ReadEvent>,
    _permit: OwnedSemaphorePermit,
}

pub(crate) struct Fetcher {
    pub(crate) id: u64,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) queue: Partition,
    pub(crate) offset: u64,
    /// The reader's memory budget, with one permit per byte.
    pub(crate) budget: Arc<Semaphore>,
    pub(crate) output: mpsc::Sender<Chunk>,
}

/// The last message before the fetcher's offset.
struct Anchor {
    offset: u64,
    /// `None` if the broker no longer had the message.
    identity: Option<(u64, u64)>,
    /// Whether it came with other messages, so that a response probably has room to repeat it.
    is_small: bool,
}

impl Fetcher {
    /// Runs until the reader aborts it.
    ///
    /// A pull that is known to return messages reserves memory first. A long poll reserves none, so that idle
    /// queues and unreachable brokers cannot starve the others. A response that does not fit is pulled again.
    pub(crate) async fn run(mut self) -> Option<()> {
        let mut expected_bytes = 0;
        let mut was_past_end = false;
        let mut anchor = None;
        loop {
            let mut permit = self.reserve(expected_bytes).await?;
            let response = self.pull_next(expected_bytes == 0, &mut anchor).await;
            let bytes = response.as_ref().map_or(0, |response| response.body.len()) + CHUNK_OVERHEAD_BYTES;
            if !self.resize(&mut permit, bytes) {
                expected_bytes = bytes;
                continue;
            }
            let queue = self.queue.clone();
            let mut chunk =
                Chunk { queue, fetcher_id: self.id, messages: VecDeque::new(), event: None, _permit: permit };
            let step = response.and_then(|response| Ok(self.advance(&response, was_past_end, &mut chunk)?));
            let step = step.unwrap_or_else(|error| {
                self.cluster.refresh_route(&self.queue.topic);
                chunk.event = Some(ReadEvent::Error(Some(self.queue.clone()), error));
                Step::Failed
            });
            if let Some(Message { offset, identity, .. }) = chunk.messages.back() {
                let is_small = chunk.messages.len() > 1;
                anchor = Some(Anchor { offset: *offset, identity: Some(*identity), is_small });
            } else if matches!(chunk.event, Some(ReadEvent::OutOfRange(_))) {
                anchor = None;
            }
            if chunk.messages.is_empty() && chunk.event.is_none() {
                drop(chunk);
            } else {
                self.output.send(chunk).ok()?;
            }
            expected_bytes = if step == Step::Behind { bytes.max(PULL_BYTES_MAX) } else { 0 };
            was_past_end = step == Step::PastEnd;
            match step {
                Step::Behind | Step::AtEnd => {}
                Step::Empty => sleep(EMPTY_RESPONSE_DELAY).await,
                Step::PastEnd | Step::Failed => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.budget.clone().acquire_many_owned(bytes as u32).await.ok()
    }

    /// Changes a reservation to `bytes`. Returns `false` if the budget does not allow that without waiting.
    fn resize(&self, permit: &mut OwnedSemaphorePermit, bytes: usize) -> bool {
        drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        let missing = (bytes - permit.num_permits()) as u32;
        self.budget.clone().try_acquire_many_owned(missing).map(|more| permit.merge(more)).is_ok()
    }

    /// Pulls at the fetcher's offset. Reports an interruption first if the message before it has changed,
    /// because the broker answers each pull from whichever queue has the name by then.
    async fn pull_next(
        &self,
        is_long_poll: bool,
        anchor: &mut Option<Anchor>,
    ) -> Result<Response, EngineError> {
        if anchor.is_none()
            && let Some(offset) = self.offset.checked_sub(1)
        {
            *anchor = Some(Anchor { offset, identity: self.identify(offset).await?, is_small: false });
        }
        // Pulling the anchor again with the messages checks it without a second request.
        if let Some(anchor) = anchor.as_ref().filter(|anchor| anchor.is_small && !is_long_poll) {
            let response = self.pull(anchor.offset, PULL_MESSAGES_MAX, false).await?;
            if identity_in(&response, anchor.offset)? == anchor.identity
                && response.offset("nextBeginOffset")? > self.offset
            {
                return Ok(response);
            }
        }
        let response = self.pull(self.offset, PULL_MESSAGES_MAX, is_long_poll).await?;
        if let Some(anchor) = anchor
            && response.code == status::SUCCESS
        {
            let identity = self.identify(anchor.offset).await?;
            if identity != anchor.identity {
                let queue = self.queue.clone();
                let event = Some(ReadEvent::Interrupted(self.queue.clone()));
                if let Some(_permit) = self.reserve(0).await {
                    let messages = VecDeque::new();
                    let _ = self.output.send(Chunk { queue, fetcher_id: self.id, messages, event, _permit });
                }
            }
            anchor.identity = identity;
            anchor.is_small = false;
        }
        Ok(response)
    }

    /// Returns the identity of the message at an offset, if the broker has one.
    async fn identify(&self, offset: u64) -> Result<Option<(u64, u64)>, EngineError> {
        Ok(identity_in(&self.pull(offset, 1, false).await?, offset)?)
    }

    async fn pull(
        &self,
        offset: u64,
        messages_max: u32,
        is_long_poll: bool,
    ) -> Result<Response, EngineError> {
        let request = Request::new(RequestCode::Pull)
            .field("consumerGroup", &self.cluster.consumer_group)
            .field("queueOffset", offset.min(i64::MAX.unsigned_abs()))
            .field("maxMsgNums", messages_max)
            .field("maxMsgBytes", PULL_BYTES_MAX)
            .field("sysFlag", FLAG_SUBSCRIPTION | if is_long_poll { FLAG_LONG_POLL } else { 0 })
            .field("commitOffset", 0)
            .field("suspendTimeoutMillis", LONG_POLL_TIME.as_millis())
            .field("subscription", "*")
            .field("subVersion", 0)
            .field("expressionType", "TAG");
        let route = self.cluster.route(&self.queue.topic, self.cluster.deadline()).await?;
        let deadline = self.cluster.deadline() + if is_long_poll { HOLD_TIME_MAX } else { Duration::ZERO };
        let response = self.cluster.call_queue(&route, &self.queue, request, deadline).await?;
        match response.code {
            status::PULL_NOT_FOUND | status::PULL_RETRY_IMMEDIATELY | status::PULL_OFFSET_MOVED => {
                Ok(response)
            }
            status::TOPIC_NOT_EXIST => Err(EngineError::UnknownTopic(self.queue.topic.to_string())),
            _ => response.success(),
        }
    }

    /// Puts the content of a response into `chunk`, and moves the offset past it.
    fn advance(
        &mut self,
        response: &Response,
        was_past_end: bool,
        chunk: &mut Chunk,
    ) -> Result<Step, Malformed> {
        let start = response.offset("minOffset")?;
        let end = response.offset("maxOffset")?;
        if response.code == status::PULL_OFFSET_MOVED {
            // A broker indexes a record shortly after acknowledging it, so check again before starting over.
            if self.offset >= start && !(self.offset > end && was_past_end) {
                return Ok(Step::PastEnd);
            }
            chunk.event = Some(ReadEvent::OutOfRange(self.queue.clone()));
            self.offset = start;
            return Ok(Step::Behind);
        }
        let next = response.offset("nextBeginOffset")?;
        if response.code == status::PULL_NOT_FOUND || next <= self.offset {
            return Ok(Step::Empty);
        }
        for message in Message::decode_all(response.body.clone())? {
            // A stored batch is returned whole, even if the offset is in its middle.
            if message.offset >= self.offset {
                self.offset = message.offset + 1;
                chunk.messages.push_back(message);
            }
        }
        if next > self.offset {
            self.offset = next;
            chunk.event = Some(ReadEvent::Advanced(RecordPosition::new(self.queue.clone(), next)));
        }
        Ok(if self.offset < end { Step::Behind } else { Step::AtEnd })
    }
}

/// Returns the identity of the message at an offset, if the response has it.
fn identity_in(response: &Response, offset: u64) -> Result<Option<(u64, u64)>, Malformed> {
    if response.code != status::SUCCESS {
        return Ok(None);
    }
    let messages = Message::decode_all(response.body.clone())?;
    Ok(messages.iter().find(|message| message.offset == offset).map(|message| message.identity))
}

/// What a pull found.
#[derive(PartialEq, Eq)]
enum Step {
    /// The queue has more messages to read.
    Behind,
    /// The pull reached the end of the queue.
    AtEnd,
    /// The pull returned nothing.
    Empty,
    /// The offset is beyond the end of the queue, possibly because the broker's index lags.
    PastEnd,
    Failed,
}
