//! Collects a session's output and the actions that it requests from the driver.

mod allowance;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_broker::feed::StartFilter;
use framegate_broker::internal::{BadInput, Reason};
use framegate_broker::{
    BrokerError, ConsumerId, Define, Lease, Name, Outcome, Publish, Request, RequestId, Settle, SharedEvent,
    SlowConsumerPolicy, StoreRequest, Subscribe, UserPage,
};

use self::allowance::Allowance;
use crate::close_code;
use crate::connections::truncate;
use crate::session::held::{Account, Held};
use crate::session::{Credentials, Login, MessageFormat};

/// Bodies of at least this size are written without copying.
const BY_REFERENCE_BYTES: usize = 4096;

/// The most errors that one call of a session can log, and the length of each.
const ERRORS_MAX: usize = 16;
const ERROR_BYTES_MAX: usize = 512;

/// What a session has said about some of its chunks, by their index.
pub(crate) type PacketFormats = Vec<(usize, ChunkFormat)>;

/// What a WebSocket needs to know about a chunk.
#[derive(Debug)]
pub(crate) enum ChunkFormat {
    /// The type of the message that the chunk ends.
    Message(MessageFormat),
    /// The chunk is an encoding of this event in UTF-8. The name is the cache key of its compressed form.
    EventText(SharedEvent, &'static str),
}

impl ChunkFormat {
    pub(crate) fn message(self) -> Option<MessageFormat> {
        match self {
            Self::Message(format) => Some(format),
            Self::EventText(..) => None,
        }
    }
}

/// Store requests, each with the number of other requests that precede it.
pub(crate) type StoreRequests = Vec<(usize, RequestId, StoreRequest)>;

/// A unit of output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chunk {
    /// Bytes to write.
    Bytes(Bytes),
    /// Ends a WebSocket message or a datagram. Byte streams ignore it.
    EndPacket,
}

/// The reason for closing a connection. WebSockets send it in the close frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Close {
    /// WebSocket close code; streams ignore it.
    pub code: u16,
    /// At most 123 bytes.
    pub reason: String,
}

impl Close {
    pub(crate) fn new(code: u16, reason: &str) -> Self {
        Self { code, reason: reason.to_owned() }
    }

    pub(crate) fn normal() -> Self {
        Self { code: close_code::NORMAL, reason: String::new() }
    }
}

/// The parts of an [`Outbound`] that most connections never use.
#[derive(Debug, Default)]
struct Extras {
    formats: PacketFormats,
    errors: Vec<String>,
    bad_inputs: Vec<BadInput>,
    presence_requests: Vec<ConsumerId>,
    paused_feeds: Vec<ConsumerId>,
    start_filters: Vec<(ConsumerId, StartFilter)>,
    unanswered_pulls: Vec<ConsumerId>,
    store_requests: StoreRequests,
    acks_after_write: Vec<(RequestId, Request)>,
    /// The index of the first request that waits for the starting subscriptions.
    first_waiting_request: Option<usize>,
    /// Set if the packets are datagrams.
    allowance: Option<Box<Allowance>>,
}

impl Extras {
    fn is_empty(&self) -> bool {
        let Self {
            formats,
            errors,
            bad_inputs,
            presence_requests,
            paused_feeds,
            start_filters,
            unanswered_pulls,
            store_requests,
            acks_after_write,
            first_waiting_request,
            allowance,
        } = self;
        formats.is_empty()
            && errors.is_empty()
            && bad_inputs.is_empty()
            && presence_requests.is_empty()
            && paused_feeds.is_empty()
            && start_filters.is_empty()
            && unanswered_pulls.is_empty()
            && store_requests.is_empty()
            && acks_after_write.is_empty()
            && first_waiting_request.is_none()
            && allowance.is_none()
    }
}

/// The output and requested actions of a session. The driver drains it after each call.
#[derive(Debug, Default)]
pub struct Outbound {
    chunks: Vec<Chunk>,
    chunk_bytes: usize,
    current: BytesMut,
    copied_bytes: usize,
    /// The length of the output after the last effect, which a later panic leaves intact.
    complete_bytes: u32,
    /// Whether packet boundaries are dropped, so that small packets share a chunk.
    joined: bool,
    /// Whether the packets are WebSocket messages that will be compressed.
    compresses: bool,
    /// Whether `login` only replaces the credentials.
    is_renewal: bool,
    wants_feed_positions: bool,
    /// Set by the driver while deliveries that the broker has acknowledged may be on their way.
    pub(crate) has_acked_deliveries: bool,
    pub(crate) wants_delivery_flush: bool,
    pub(crate) is_at_most_once: bool,
    pub(crate) peer_closes_first: bool,
    extras: Option<Box<Extras>>,
    /// Set by the driver at each login.
    pub(crate) account: Option<Arc<Account>>,
    /// Requests for the broker, in order.
    pub requests: Vec<(RequestId, Request)>,
    /// A login to perform. Reading pauses until it completes.
    ///
    /// A successful login replaces the broker connection, unlike [`renew_login`](Self::renew_login). The session first
    /// gets the deliveries that were acknowledged automatically. Other effects on their way may be discarded.
    pub login: Option<Login>,
    /// Subscriptions to start.
    pub subscribe: Vec<(ConsumerId, Subscribe)>,
    /// Subscriptions to end.
    pub unsubscribe: Vec<ConsumerId>,
    /// Subscriptions to resume after [`Session::feed`](crate::Session::feed) paused them.
    pub resume_feed: Vec<ConsumerId>,
    /// Slow-consumer policies to apply. By default a subscription receives every event, however late.
    pub slow: Vec<(ConsumerId, SlowConsumerPolicy)>,
    /// Requests an immediate `tick`, because the session has a new deadline.
    pub tick: bool,
    /// Close after writing.
    pub close: Option<Close>,
}

impl Outbound {
    /// Creates an `Outbound` for a byte stream, which ignores packet boundaries.
    #[must_use]
    pub fn joined() -> Self {
        Self { joined: true, ..Self::default() }
    }

    pub(crate) fn for_websocket(compresses: bool) -> Self {
        Self { compresses, ..Self::default() }
    }

    /// Copies bytes to the output.
    pub fn put(&mut self, bytes: &[u8]) {
        self.current.extend_from_slice(bytes);
    }

    /// Returns the output buffer, for encoding in place.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.current
    }

    /// Appends a body, by reference if it is large.
    pub fn put_bytes(&mut self, bytes: Bytes) {
        if bytes.len() < BY_REFERENCE_BYTES {
            return self.put(&bytes);
        }
        self.push_chunk(bytes);
    }

    fn push_chunk(&mut self, bytes: Bytes) {
        self.flush_current();
        self.chunk_bytes += bytes.len();
        self.chunks.push(Chunk::Bytes(bytes));
    }

    /// Marks a message boundary. Over UDP, it removes a packet that may not be sent to the peer.
    pub fn end_packet(&mut self) {
        if self.joined {
            return;
        }
        self.flush_current();
        self.charge_datagram();
        self.chunks.push(Chunk::EndPacket);
    }

    /// Like [`end_packet`](Self::end_packet), but chooses the type of this WebSocket message. Text that is not
    /// UTF-8 is sent as binary.
    pub fn end_packet_as(&mut self, format: MessageFormat) {
        self.end_packet();
        if !self.joined {
            self.describe_last_chunk(ChunkFormat::Message(format));
        }
    }

    fn describe_last_chunk(&mut self, format: ChunkFormat) {
        self.extras.get_or_insert_default().formats.push((self.chunks.len() - 1, format));
    }

    /// Replaces the credentials of the current login, for example before a token expires. Consumers, leases
    /// and subscriptions continue.
    ///
    /// Reading pauses until [`Session::login_renewed`](crate::Session::login_renewed) receives the result.
    pub fn renew_login(&mut self, credentials: Credentials) {
        self.login = Some(Login::new(credentials));
        self.is_renewal = true;
    }

    /// Asks for a call of [`Session::feed_position`](crate::Session::feed_position) for each subscription that
    /// is not paused and has no item waiting in the driver.
    pub fn request_feed_positions(&mut self) {
        self.wants_feed_positions = true;
    }

    /// Logs a protocol error as a warning with the connection's id. The text is escaped and cut to 512 bytes,
    /// and the rate is limited. It must not contain secrets.
    ///
    /// A [`SessionError`](crate::SessionError) needs no such call, because the driver logs it.
    pub fn log_error(&mut self, error: impl std::fmt::Display) {
        let errors = &mut self.extras.get_or_insert_default().errors;
        if errors.len() < ERRORS_MAX {
            errors.push(truncate(&error.to_string(), ERROR_BYTES_MAX).to_owned());
        }
    }

    pub(crate) fn take_bad_inputs(&mut self) -> Vec<BadInput> {
        self.extras.as_mut().map(|extras| std::mem::take(&mut extras.bad_inputs)).unwrap_or_default()
    }

    /// Adds a request.
    pub fn request(&mut self, id: RequestId, request: Request) {
        self.requests.push((id, request));
    }

    pub(crate) fn take_start_filter(&mut self, consumer: ConsumerId) -> Option<StartFilter> {
        let filters = &mut self.extras.as_mut()?.start_filters;
        let index = filters.iter().position(|(id, _)| *id == consumer)?;
        Some(filters.swap_remove(index).1)
    }

    pub(crate) fn take_first_waiting_request(&mut self) -> Option<usize> {
        self.extras.as_mut()?.first_waiting_request.take()
    }

    /// Adds the acknowledgement of an auto-ack delivery that is in the output. The driver submits it once the
    /// socket has taken that output, so a connection that closes first leaves the message in its queue.
    /// Without a driver, as in a unit test, it is an ordinary request.
    pub fn ack_after_write(&mut self, id: RequestId, lease: Lease) {
        let request = Request::Settle(Settle::new(lease, Outcome::Ack));
        match self.account {
            Some(_) => self.request_after_write(id, request),
            None => self.request(id, request),
        }
    }

    pub(crate) fn request_after_write(&mut self, id: RequestId, request: Request) {
        self.extras.get_or_insert_default().acks_after_write.push((id, request));
    }

    /// Authorizes a publish that the session wants to keep, as in a transaction, and adds its memory to `held`.
    /// Without a driver, as in a unit test, it always succeeds.
    ///
    /// # Errors
    /// The errors of [`PublishCheck::check`](framegate_broker::PublishCheck::check), such as `Forbidden`, and
    /// `Limit` if the server's memory budget is exhausted.
    /// The session must then drop the publish and tell its client.
    pub fn hold_publish(&self, held: &mut Held, publish: &Publish) -> Result<(), BrokerError> {
        self.account.as_ref().map_or(Ok(()), |account| account.charge_publish(held, publish))
    }

    /// If publishers are blocked, returns a future that completes when they may continue. A publish that is
    /// submitted before then stops the connection's input, so a session may prefer to keep it.
    #[must_use]
    pub fn blocked(&self) -> Option<std::pin::Pin<Box<dyn Future<Output = ()> + Send>>> {
        self.account.as_ref()?.check.blocked()
    }

    /// Adds `bytes` of other state that the session keeps for its client to `held`.
    ///
    /// # Errors
    /// `Limit` if the server's memory budget is exhausted.
    pub fn hold(&self, held: &mut Held, bytes: usize) -> Result<(), BrokerError> {
        self.account.as_ref().map_or(Ok(()), |account| account.charge(held, bytes))
    }

    /// Makes [`Session::presence`](crate::Session::presence) receive the users of the topics that a started
    /// subscription names without wildcards, and their joins and leaves, until the subscription ends.
    pub fn watch_presence(&mut self, consumer: ConsumerId) {
        self.extras.get_or_insert_default().presence_requests.push(consumer);
    }

    /// Like [`Broker::present_users`](framegate_broker::Broker::present_users), for the session's login.
    /// Without a driver, as in a unit test, the page is empty.
    #[must_use]
    pub fn present_users(&self, topic: &Name, after: Option<&str>, limit: usize) -> UserPage {
        self.account
            .as_ref()
            .map(|account| account.check.present_users(topic, after, limit))
            .unwrap_or_default()
    }

    /// Makes the last deliveries with automatic acks precede the session's last packet. Call it before writing that.
    /// Otherwise the session gets them after its close or error, when its client may no longer read them.
    ///
    /// If it returns `true`, postpone the close. The driver stops all deliveries and passes on those that are on
    /// their way. It then calls [`Session::woken`](crate::Session::woken) and offers unconsumed input again, and
    /// this method returns `false` from then on.
    #[must_use]
    pub fn flush_deliveries(&mut self) -> bool {
        self.wants_delivery_flush = self.has_acked_deliveries;
        self.has_acked_deliveries
    }

    /// Closes after writing.
    pub fn close(&mut self, code: u16, reason: impl Into<String>) {
        if self.close.is_none() {
            self.close = Some(Close { code, reason: reason.into() });
        }
    }

    /// Gives the client a few seconds to close its TCP connection before a [`close`](Self::close) does. Some clients
    /// report an error if the end of the stream arrives together with the last reply. The session still ends at once.
    pub fn let_peer_close_first(&mut self) {
        self.peer_closes_first = true;
    }

    /// Returns the number of buffered bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.chunk_bytes + self.current.len()
    }

    /// Returns whether there is no output.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.current.is_empty()
    }

    /// Returns and resets the number of bytes that were copied instead of referenced.
    pub(crate) fn take_copied_bytes(&mut self) -> usize {
        std::mem::take(&mut self.copied_bytes)
    }

    /// Removes the output in order, keeping the buffer's spare capacity.
    pub fn take_chunks(&mut self) -> Vec<Chunk> {
        self.flush_current();
        self.charge_datagram();
        self.chunk_bytes = 0;
        self.complete_bytes = 0;
        std::mem::take(&mut self.chunks)
    }

    /// Records that the output so far ends with a whole packet.
    pub(crate) fn mark_complete(&mut self) {
        self.complete_bytes = u32::try_from(self.len()).unwrap_or(u32::MAX);
    }

    /// Discards the output after the last [`mark_complete`](Self::mark_complete), which may be part of a packet.
    pub(crate) fn discard_incomplete(&mut self) {
        self.flush_current();
        let mut bytes_left = self.complete_bytes as usize;
        let mut count = 0;
        self.chunk_bytes = self.chunk_bytes.min(bytes_left);
        for chunk in &mut self.chunks {
            match chunk {
                Chunk::Bytes(_) if bytes_left == 0 => break,
                Chunk::Bytes(bytes) => {
                    bytes.truncate(bytes_left);
                    bytes_left -= bytes.len();
                }
                Chunk::EndPacket => {}
            }
            count += 1;
        }
        self.chunks.truncate(count);
        if let Some(extras) = &mut self.extras {
            extras.formats.retain(|(index, _)| *index < count);
        }
    }

    /// Removes the formats of the chunks of the last `take_chunks`.
    pub(crate) fn take_formats(&mut self) -> PacketFormats {
        self.extras.as_mut().map(|extras| std::mem::take(&mut extras.formats)).unwrap_or_default()
    }

    pub(crate) fn take_errors(&mut self) -> Vec<String> {
        self.extras.as_mut().map(|extras| std::mem::take(&mut extras.errors)).unwrap_or_default()
    }

    pub(crate) fn take_acks_after_write(&mut self) -> Vec<(RequestId, Request)> {
        self.extras.as_mut().map(|extras| std::mem::take(&mut extras.acks_after_write)).unwrap_or_default()
    }

    pub(crate) fn take_feed_positions_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_feed_positions)
    }

    pub(crate) fn take_unanswered_pulls(&mut self) -> Vec<ConsumerId> {
        self.extras.as_mut().map(|extras| std::mem::take(&mut extras.unanswered_pulls)).unwrap_or_default()
    }

    pub(crate) fn take_paused_feeds(&mut self) -> Vec<ConsumerId> {
        self.extras.as_mut().map(|extras| std::mem::take(&mut extras.paused_feeds)).unwrap_or_default()
    }

    pub(crate) fn take_presence_requests(&mut self) -> Vec<ConsumerId> {
        self.extras.as_mut().map(|extras| std::mem::take(&mut extras.presence_requests)).unwrap_or_default()
    }

    pub(super) fn push_store(&mut self, id: RequestId, request: StoreRequest) {
        self.extras.get_or_insert_default().store_requests.push((self.requests.len(), id, request));
    }

    /// Returns the number of requests, including those for the store.
    pub(crate) fn request_count(&self) -> usize {
        self.requests.len() + self.extras.as_ref().map_or(0, |extras| extras.store_requests.len())
    }

    /// Checks the permissions, destinations and sizes of the publishes among the requests and commits.
    pub(crate) fn check_publishes(&self) -> Result<(), BrokerError> {
        let Some(account) = &self.account else { return Ok(()) };
        for (_, request) in &self.requests {
            account.check_request(request)?;
        }
        let Some(extras) = &self.extras else { return Ok(()) };
        for (_, _, request) in &extras.store_requests {
            if let StoreRequest::Commit(batch) = request {
                for part in &batch.requests {
                    account.check_request(part)?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn take_store_requests(&mut self) -> StoreRequests {
        self.extras.as_mut().map(|extras| std::mem::take(&mut extras.store_requests)).unwrap_or_default()
    }

    pub(crate) fn take_renewal(&mut self) -> bool {
        std::mem::take(&mut self.is_renewal)
    }

    /// Installs the thread's scratch buffer. The current buffer must be empty.
    pub(crate) fn install_scratch(&mut self, buffer: BytesMut) {
        debug_assert!(self.current.is_empty(), "the output must be drained first");
        self.current = buffer;
    }

    /// Frees the lists that the driver has drained, because most connections use them only at their start.
    pub(crate) fn shrink(&mut self) {
        self.extras.take_if(|extras| extras.is_empty());
        self.unsubscribe.shrink_to_fit();
        self.resume_feed.shrink_to_fit();
        self.slow.shrink_to_fit();
    }

    /// Removes the scratch buffer, unless it still holds output.
    pub(crate) fn take_scratch(&mut self) -> Option<BytesMut> {
        self.current.is_empty().then(|| std::mem::take(&mut self.current))
    }

    fn flush_current(&mut self) {
        if !self.current.is_empty() {
            if self.chunks.capacity() == 0 {
                self.chunks = super::spare::take_chunks();
            }
            self.chunk_bytes += self.current.len();
            self.copied_bytes += self.current.len();
            self.chunks.push(Chunk::Bytes(self.current.split().freeze()));
        }
    }
}

/// For the bundled protocols. These methods may change in any release.
#[doc(hidden)]
impl Outbound {
    /// Appends an encoding of `event` that all its subscribers share, and that must be UTF-8. A WebSocket does not check
    /// that again, and caches its compressed form under `deflate_key`, as in `FeedEvent::encoded`.
    pub fn put_event_text(&mut self, text: Bytes, event: &SharedEvent, deflate_key: &'static str) {
        if text.is_empty() || (text.len() < BY_REFERENCE_BYTES && !self.compresses) {
            return self.put(&text);
        }
        self.push_chunk(text);
        self.describe_last_chunk(ChunkFormat::EventText(Arc::clone(event), deflate_key));
    }

    /// Adds a subscription that starts as with `Broker::subscribe_filtered`.
    pub fn subscribe_filtered(
        &mut self,
        consumer: ConsumerId,
        request: Subscribe,
        filter: Option<StartFilter>,
    ) {
        self.subscribe.push((consumer, request));
        if let Some(filter) = filter {
            self.extras.get_or_insert_default().start_filters.push((consumer, filter));
        }
    }

    /// Makes the following requests wait until the requested subscriptions have started or failed. It is for a session
    /// of WebSocket messages, which cannot leave input unconsumed, and must not be combined with store requests.
    pub fn await_subscriptions(&mut self) {
        self.extras.get_or_insert_default().first_waiting_request.get_or_insert(self.requests.len());
    }

    /// Lists a request that the session refuses without asking the broker among the recent problems.
    pub fn report_refusal(&self, error: &BrokerError) {
        if let Some(account) = &self.account {
            account.check.report_refusal(error);
        }
    }

    /// Lists a packet that the session has refused among the recent problems, also before a login.
    pub fn report_bad_input(&mut self, reason: Reason, detail: &str) {
        let inputs = &mut self.extras.get_or_insert_default().bad_inputs;
        match inputs.iter_mut().find(|input| input.reason == reason) {
            Some(input) => {
                input.count += 1;
                detail.clone_into(&mut input.detail);
            }
            None => inputs.push(BadInput { reason, detail: detail.to_owned(), count: 1 }),
        }
    }

    /// Like [`report_refusal`](Self::report_refusal), for the messages to one exchange and key.
    pub fn report_refusal_at(&self, error: &BrokerError, exchange: &Name, key: &Name) {
        if let Some(account) = &self.account {
            account.check.report_refusal_at(error, exchange, key);
        }
    }

    /// Checks a publish that the session submits in any case, without listing its refusal a second time.
    pub fn predict_publish(&self, publish: Publish) -> Result<(), BrokerError> {
        self.account.as_ref().map_or(Ok(()), |account| account.check.predict(publish))
    }

    /// Refuses a definition that the user may not make with any arguments, before the session converts them.
    pub fn check_define(&self, define: Define) -> Result<(), BrokerError> {
        self.account.as_ref().map_or(Ok(()), |account| account.check.check_define(define))
    }

    /// Returns whether a queue or topic that the session has found earlier is gone. It does not ask the shard.
    #[must_use]
    pub fn is_deleted(&self, name: &Name) -> bool {
        self.account.as_ref().is_some_and(|account| !account.check.has_queue_or_topic(name))
    }

    /// Returns whether a schema of `topic` would refuse the publish.
    #[must_use]
    pub fn violates_schema(&self, topic: &str, publish: &Publish) -> bool {
        self.account.as_ref().is_some_and(|account| account.check.violates_schema(topic, &publish.frame))
    }

    /// Announces the [`present_users`](Self::present_users) call that follows a successful reply to the next
    /// presence query, so that a node that does not own the shard can fetch the page with that reply.
    pub fn prefetch_present_users(&self, after: Option<&str>, limit: usize) {
        if let Some(account) = &self.account {
            account.check.prefetch_present_users(after, limit);
        }
    }

    /// Declares that the protocol may lose a stored session's deliveries with automatic acks, so that no close waits
    /// for them.
    pub fn set_at_most_once(&mut self) {
        self.is_at_most_once = true;
    }

    /// Names a pull whose reply the session has not received. Call it from [`Session::closed`](crate::Session::closed)
    /// or [`Session::drain`](crate::Session::drain). The broker requeues what the pull has taken, without counting an
    /// attempt, so the session must not pass it to the client.
    pub fn abandon_pull(&mut self, consumer: ConsumerId) {
        self.extras.get_or_insert_default().unanswered_pulls.push(consumer);
    }

    /// Pauses a subscription before its next item, until [`resume_feed`](Self::resume_feed) names it.
    pub fn pause_feed(&mut self, consumer: ConsumerId) {
        self.extras.get_or_insert_default().paused_feeds.push(consumer);
    }
}
