//! The commands that a shard handles, and the channel that carries them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;

use arc_swap::ArcSwap;
use bytes::Bytes;
use framegate_frame::Frame;
use framegate_storage::{BodyRef, Report, StoreError, StoredBody};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::ids::AnswerTo;
use super::log::pin::PinnedState;
use super::log::segment_usage::LiveBody;
use crate::access::Principal;
pub(crate) use crate::destination::RoutedPublish;
use crate::destination::{Authorized, AuthorizedSubscribe, Verdicts};
use crate::feed::{Page, PageQuery};
use crate::shared::{Permit, Window, mailbox};
use crate::state::{JobEntry, RangeSet};
use crate::types::connection::ConnectionCommand;
use crate::types::error::{BrokerError, Kind};
use crate::types::explanation::DryRun;
use crate::types::group::History;
use crate::types::history::EventRemoval;
use crate::types::ids::{ConnectionId, QueueId, RequestId, Seq, Token, WatchId};
use crate::types::job::JobState;
use crate::types::kv::{KeyRange, KvEntry, KvWrite, ScopedKey};
use crate::types::message::SentLease;
use crate::types::name::Name;
use crate::types::policy::PolicyChange;
use crate::types::problem::Refusal;
use crate::types::request::{Answer, Browsed, Effect, JobRequest, Query, Reply, Request};
use crate::types::route::RouteTask;
use crate::types::session::{SessionPage, SessionRequest, SessionSpec, SessionTotals};
use crate::types::session_store::Eviction;
use crate::types::statistics::{ConsumerInfo, QueueStats, Statistics, TopicStats};
use crate::types::topic_erasure::TopicErasure;

/// The sending half of a one-off reply.
pub(crate) type ReplyTo<T = Reply> = oneshot::Sender<Result<T, BrokerError>>;

/// The result of reading one body from the store.
pub(crate) type FetchedBody = Result<Bytes, StoreError>;

/// An input to the shard, from a client task, the store or a background thread.
pub(crate) enum Command {
    Batch(Batch),
    /// A request made without a connection. `permit` is its share of the admission budget.
    Call {
        vhost: Name,
        task: Box<Task>,
        /// The user, if the task may create a queue or be refused.
        caller: Option<Box<Principal>>,
        permit: Option<Permit>,
        reply: ReplyTo,
    },
    /// Replies once these records are durable. It follows a read that does not pass through the shard's outboxes.
    AwaitDurable(Records, ReplyTo),
    /// A caller stopped waiting. `unread` lists the deliveries in a reply that it never read.
    CallCancelled {
        unread: Vec<Token>,
    },
    /// The node or link that was to forward these leases has failed.
    MarkUncounted(Vec<SentLease>),
    Connection(ConnectionId, ConnectionCommand),
    /// All listeners are bound. Holds their names and addresses.
    Started(Vec<(String, String)>),
    /// A client disconnected after a failed login.
    LoginFailed {
        vhost: Name,
        label: Box<str>,
        user: Box<str>,
        reason: Box<str>,
    },
    Connect(Box<NewConnection>),
    Disconnect(ConnectionId),
    /// A connection's publish is blocked by flow control.
    PublisherBlocked(ConnectionId),
    /// The disk monitor measured the free bytes, if the store can report them.
    DiskChecked {
        free: Option<u64>,
    },
    /// A connection's window has space again.
    Resume(ConnectionId),
    /// A connection is about to close, and gets no further delivery.
    StopDeliveries(ConnectionId),
    /// A topic engine has answered some sends, so their publishes can be confirmed or refused.
    EngineAnswered,
    /// The store reports progress or an error.
    Report(Report),
    /// A read-ahead has finished.
    BodiesRead {
        queue: QueueId,
        bodies: Vec<(Seq, FetchedBody)>,
        requested_bytes: usize,
    },
    /// The bodies for a browse or, if `jobs` is set, a job query have been read.
    Browsed {
        to: AnswerTo,
        messages: Vec<Browsed>,
        more: bool,
        jobs: Option<Vec<JobHead>>,
    },
    /// The events for a history query have been read.
    History {
        to: AnswerTo,
        history: History,
    },
    /// The bodies that a removal of events compares have been read, unless the store was unreachable.
    BodiesHashed {
        removal: Box<PendingRemoval>,
        is_interrupted: bool,
    },
    ChangeVhost {
        vhost: Name,
        change: VhostChange,
        reply: ReplyTo,
    },
    Monitor(MonitorRequest),
    Policy {
        vhost: Name,
        change: PolicyChange,
        reply: ReplyTo,
    },
    /// Messages that precede their queue's byte limit have been measured.
    PayloadsMeasured(QueueId, Vec<PayloadSize>),
    /// Requests a view of the state for a backup.
    Pin(ReplyTo<Arc<PinnedState>>),
    WriteBlob(BlobWrite),
    KvRead(Box<KvRead>),
    Store(Box<StoreCommand>),
    /// Ends a session on behalf of its owner or an administrator.
    DeleteSession(Box<(ScopedKey, Principal)>, ReplyTo),
    DisownSessions(DeletedAccounts, ReplyTo),
    Subscribe {
        vhost: Name,
        request: AuthorizedSubscribe,
        reply: ReplyTo<crate::feed::SubscriptionParts>,
    },
    /// Drops `watcher` once a group has an event for a member.
    WatchGroup {
        vhost: Name,
        topic: Name,
        group: Name,
        watcher: tokio::sync::oneshot::Sender<()>,
    },
    /// A subscription was dropped. The id names its watch: the set of patterns that it subscribed to.
    Unsubscribe(WatchId),
    Page(PageRequest),
    SnapshotWritten(Result<SnapshotReport, StoreError>),
    /// The bodies that compaction relocates next have been read.
    RelocationRead(Vec<(LiveBody, FetchedBody)>),
    /// Begins a graceful stop of jobs. The reply counts the active jobs that would end with their connection.
    StopJobs(ReplyTo<usize>),
    /// Every handle was dropped. The shard stops immediately, as if the process had been killed.
    Abandon,
    /// Requests a clean shutdown. The sender is notified when it is complete.
    Stop(oneshot::Sender<()>),
}

/// A removal of events that waits for the hashes of stored bodies.
pub(crate) struct PendingRemoval {
    pub(crate) to: AnswerTo,
    pub(crate) vhost: Name,
    pub(crate) request: EventRemoval,
    pub(crate) hashes: BodyHashes,
}

/// Compares bodies without holding them. The key is random, so that a publisher cannot cause a collision.
#[derive(Default)]
pub(crate) struct BodyHashes {
    key: RandomState,
    /// The bodies that have been read. An unreadable one has no hash.
    pub(crate) stored: HashMap<BodyRef, Option<u64>>,
}

impl BodyHashes {
    pub(crate) fn of_frame(&self, frame: &Frame) -> u64 {
        self.key.hash_one(frame.as_bytes())
    }
}

/// Selects among the records that have been written so far.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Records {
    All,
    /// Those of queues, exchanges, bindings, topics, groups and the keys of plugins.
    Definitions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VhostChange {
    Add,
    Remove,
}

/// A read-only request that may span vhosts. The caller checks permissions.
pub(crate) enum MonitorRequest {
    Statistics {
        vhosts: BTreeSet<Name>,
        /// The statistics, and the vhosts that are not large but whose topics did not fit into this slice.
        reply: ReplyTo<(Statistics, Vec<Name>)>,
    },
    Topics {
        vhost: Name,
        slice: TopicSlice,
        reply: ReplyTo<Vec<TopicStats>>,
    },
    /// Lists up to `max` topic names, in order.
    TopicNames {
        vhost: Name,
        after: Option<Name>,
        max: usize,
        reply: ReplyTo<Vec<Name>>,
    },
    Queue {
        vhost: Name,
        name: Name,
        reply: ReplyTo<QueueStats>,
    },
    HasMessages {
        vhost: Name,
        reply: ReplyTo<bool>,
    },
    Consumers {
        vhosts: BTreeSet<Name>,
        reply: ReplyTo<Vec<ConsumerInfo>>,
    },
    /// Lists the sessions whose id contains `search`, and that belong to `user` if that is set.
    Sessions {
        vhost: Name,
        user: Option<Box<Principal>>,
        search: String,
        range: Range<usize>,
        reply: ReplyTo<SessionPage>,
    },
    Query {
        vhost: Name,
        query: Query,
        reply: ReplyTo,
    },
    SessionTotals(ReplyTo<Vec<SessionTotals>>),
    /// Describes what a publish would meet. For the kind of a missing object, only lists the existing names.
    DryRun {
        vhost: Name,
        publish: Result<Box<RoutedPublish>, Kind>,
        reply: ReplyTo<DryRun>,
    },
    /// Counts the messages, events and schedules of each vhost, whether it is served or not.
    StoredItems(ReplyTo<BTreeMap<Name, u64>>),
    StoredVhosts(ReplyTo<Vec<Name>>),
}

/// The topics that one monitoring request reads. Ranges are in name order.
pub(crate) enum TopicSlice {
    /// Starts after a name.
    After(Name, usize),
    /// Starts after a number of topics.
    Skip(usize, usize),
    Named(Vec<Name>),
}

/// Requests from one connection, in order.
pub(crate) struct Batch {
    pub(crate) connection: ConnectionId,
    pub(crate) tasks: Vec<(RequestId, Task)>,
    /// The batch's share of the admission budget.
    pub(crate) permit: Option<Permit>,
    /// Bounds the connection's queued batches. Released once the shard has handled this one, or by pacing.
    pub(crate) slot: OwnedSemaphorePermit,
    /// Notified once the batch's definitions are in the published topology.
    pub(crate) applied: Option<oneshot::Sender<()>>,
}

/// A request after authorization and routing.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "publishes are the common case and are not boxed one by one")]
pub(crate) enum Task {
    Publish(RoutedPublish),
    Atomic(Vec<Task>),
    /// A write to the key-value store, with the blob that holds a large value.
    KvWrite(KvWrite, Option<StoredBody>),
    /// A rejected request. It passes through the shard so that replies stay in order.
    Refused(BrokerError),
    /// Like `Refused`, for a publish or an atomic request, with the confirm that it expects.
    RefusedPublish(Box<Refusal>, Answer),
    /// A job request with its principal and, for each of its jobs, the blob that holds the body.
    Job(Box<JobRequest>, Box<Principal>, Vec<Option<StoredBody>>, Verdicts),
    Route(Authorized<RouteTask>),
    RemoveEvents(Authorized<EventRemoval>),
    /// Runs one slice. The caller reads the progress when it has the reply.
    EraseTopics(Authorized<Arc<Mutex<TopicErasure>>>),
    /// A settlement by token. Only the shard knows the token's queue, on which the principal needs a permission.
    SettleToken(Token, Authorized<Request>, Box<Principal>),
    /// A pull or browse by a user who may not read every topic. Only the shard knows which messages are reply copies.
    RestrictedRead(Authorized<Request>, Box<Principal>),
    Request(Authorized<Request>),
}

impl Task {
    /// Returns `index` if the task is a publish whose refusal must name its position in an atomic request.
    pub(crate) fn position(&self, index: usize) -> Option<usize> {
        let answer = match self {
            Self::Publish(routed) => routed.publish.answer,
            Self::RefusedPublish(_, answer) => *answer,
            _ => return None,
        };
        (answer == Answer::Part).then_some(index)
    }
}

/// Describes the client of a connection.
pub(crate) struct Peer {
    pub(crate) vhost: Name,
    pub(crate) user: Name,
    /// Tells users of one name apart.
    pub(crate) account: u64,
    /// The protocol and remote address, for operators.
    pub(crate) label: String,
    pub(crate) is_relay: bool,
    /// The current login, which a client may renew.
    pub(crate) principal: Option<Arc<ArcSwap<Principal>>>,
}

impl Peer {
    pub(crate) fn is_anonymous(&self) -> bool {
        self.principal.as_ref().is_some_and(|login| login.load().trust().is_anonymous())
    }
}

/// A connection to register with the shard.
pub(crate) struct NewConnection {
    pub(crate) id: ConnectionId,
    pub(crate) peer: Peer,
    pub(crate) outbox: mailbox::Sender<Vec<Effect>>,
    pub(crate) window: Arc<Window>,
}

/// The payload size of a stored message.
pub(crate) struct PayloadSize {
    pub(crate) seq: Seq,
    /// The size, or the location at which the body could not be read.
    pub(crate) bytes: Result<u32, BodyRef>,
}

/// A request to store a large frame outside the log.
pub(crate) struct BlobWrite {
    pub(crate) body: Bytes,
    /// Receives `None` if the disk is full. The body is then written with its record, which waits for space.
    pub(crate) reply: oneshot::Sender<Option<StoredBody>>,
}

/// A subscription's request for its next retained events.
pub(crate) struct PageRequest {
    pub(crate) query: PageQuery,
    pub(crate) reply: ReplyTo<Page>,
}

/// A request for one page of the key-value store.
pub(crate) struct KvRead {
    pub(crate) range: KeyRange,
    pub(crate) reply: ReplyTo<Vec<KvEntry>>,
}

/// A step of a session's store request. It keeps its place among the batches of its connection.
pub(crate) struct StoreCommand {
    pub(crate) connection: ConnectionId,
    pub(crate) step: StoreStep,
}

pub(crate) enum StoreStep {
    Read(KvRead),
    /// A claim, with the login and the session if the connection will open one.
    Claim(ClaimRequest, Option<(Principal, Box<SessionSpec>)>),
    /// The connection's next claim fails with this error, unless it replaces another connection.
    RequireTakeover(BrokerError),
    /// A request about a stored session in this namespace.
    Session(RequestId, Name, Principal, Authorized<SessionRequest>),
    /// The connection has a new login, whose read permissions apply to its stored session, if it has one.
    Renew(Principal),
    /// Sends the result of an earlier step to the session, after the replies before it.
    Answer(RequestId, Result<Reply, BrokerError>),
}

/// Tells the holder of a claim to close.
pub(crate) type Takeover = Box<dyn FnOnce(Eviction) + Send>;

pub(crate) struct ClaimRequest {
    pub(crate) name: ScopedKey,
    pub(crate) on_takeover: Takeover,
    pub(crate) reply: ReplyTo<()>,
}

/// A job's state at the time of a query, carried along while its body is read.
pub(crate) struct JobHead {
    pub(crate) entry: JobEntry,
    pub(crate) state: JobState,
    pub(crate) active_ms: Option<u64>,
    pub(crate) heartbeat_ms: Option<u64>,
}

/// The result of writing a snapshot and releasing unused segments.
#[derive(Default)]
pub(crate) struct SnapshotReport {
    /// The room that the snapshot needs, if it was not written because the store's quota has less.
    pub(crate) needed_bytes: Option<u64>,
    pub(crate) entries: u64,
    pub(crate) live_bytes: u64,
    /// The completion time in milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
    pub(crate) released_segments: u64,
    pub(crate) release_failures: u64,
    /// Whether some released space is only freed by the next snapshot.
    pub(crate) needs_follow_up: bool,
    pub(crate) to_relocate: Vec<LiveBody>,
    /// The positions that may still hold events that were removed before the snapshot.
    pub(crate) to_erase: RangeSet,
}

/// Selects accounts by their name and id.
pub(crate) type DeletedAccounts = Box<dyn Fn(&str, u64) -> bool + Send + Sync>;

/// Sends commands to a shard and unparks its thread.
#[derive(Clone)]
pub(crate) struct CommandSender {
    sender: Sender<Command>,
    thread: Arc<OnceLock<Thread>>,
}

impl CommandSender {
    pub(crate) fn channel() -> (Self, Receiver<Command>) {
        let (sender, receiver) = std::sync::mpsc::channel();
        (Self { sender, thread: Arc::default() }, receiver)
    }

    /// Queues a command. Returns `false` if the shard has stopped.
    pub(crate) fn send(&self, command: Command) -> bool {
        let sent = self.enqueue(command);
        self.wake();
        sent
    }

    /// Like `send`, but does not wake the shard thread. The caller must arrange for a pass.
    pub(crate) fn enqueue(&self, command: Command) -> bool {
        self.sender.send(command).is_ok()
    }

    /// Registers the thread to unpark when a command arrives.
    pub(crate) fn register(&self, thread: Thread) {
        let _ = self.thread.set(thread);
    }

    pub(crate) fn wake(&self) {
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }
}
