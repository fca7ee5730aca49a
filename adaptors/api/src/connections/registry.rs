//! The table of open connections.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU64;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use framegate_broker::internal::Action;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{BrokerError, ConnectionId, LimitRefusals, Name, Principal};
use futures_util::future::BoxFuture;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::{Instant, timeout_at};

use super::LogLimit;
use super::ending_links::EndingLinks;
use super::entry::{Entry, State};
use super::log::ConnectionLog;
use super::losses::Losses;
use super::mirror::Unreported;
use super::remote::Node;
use super::{ClientId, ConnectionStatus, Disconnect, Endpoint, Transport};

/// How long a listing waits for sessions to describe themselves. They answer even while output is blocked.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The `what` of the [`BrokerError::Limit`] with which a full vhost refuses a login.
pub const VHOST_CONNECTIONS: &str = "connections per vhost";
pub(super) const USER_CONNECTIONS: &str = "connections per user";

/// Whether a login has selected its vhost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoginStage {
    /// It only checks the credentials, and takes no place in the listener's vhost.
    Provisional,
    Final,
    /// It is final, and may replace a connection that holds its session, so a limit does not refuse it yet.
    Takeover,
}

type IdSource = Box<dyn Fn() -> u64 + Send + Sync>;
type TimeoutCheck = Box<dyn Fn(NonZeroU64, ConnectionId) -> BoxFuture<'static, ()> + Send + Sync>;
type StallCheck = Box<dyn Fn(Option<NonZeroU64>) -> bool + Send + Sync>;
type VhostLimit = Box<dyn Fn(&str) -> Option<u32> + Send + Sync>;

/// The open client connections of one shard. Get it with [`ServerState::get`](crate::ServerState::get).
pub struct Connections {
    table: Mutex<Table>,
    /// The distance between two ids.
    step: u64,
    /// The source only counts, so a panic in it cannot expose a broken state.
    id_source: AssertUnwindSafe<Option<IdSource>>,
    pub(super) log: ConnectionLog,
    pub(super) losses: Losses,
    pub(super) ending_links: EndingLinks,
    /// The lookup only reads, so a panic in it cannot expose a broken state.
    limits: AssertUnwindSafe<OnceLock<(VhostLimit, LimitRefusals)>>,
    /// The check only creates a future, so a panic in it cannot expose a broken state.
    pub(super) timeout_check: AssertUnwindSafe<OnceLock<TimeoutCheck>>,
    /// The check only reads, so a panic in it cannot expose a broken state.
    stall_check: AssertUnwindSafe<OnceLock<StallCheck>>,
}

pub(super) struct Table {
    pub(super) entries: BTreeMap<ClientId, Arc<Entry>>,
    /// The number of entries that are logged in, by user name.
    users: Counts,
    /// The number of entries with a final login. They count without a limit too, because one may be set later.
    vhosts: Counts,
    last_id: u64,
    /// The mirrors whose clients are listed here, from the oldest channel to the newest.
    pub(super) nodes: Vec<Arc<Node>>,
    /// Set if this is the registry of a mirror.
    pub(super) unreported: Option<Unreported>,
}

impl Default for Connections {
    fn default() -> Self {
        Self::for_shard(0, 1)
    }
}

impl Connections {
    /// Creates a registry whose ids are `index` modulo `shards`, so that no two shards use the same id.
    #[must_use]
    pub fn for_shard(index: u16, shards: u16) -> Self {
        let table = Table {
            entries: BTreeMap::new(),
            users: Counts::default(),
            vhosts: Counts::default(),
            last_id: index.into(),
            nodes: Vec::new(),
            unreported: None,
        };
        Self {
            table: Mutex::new(table),
            step: shards.max(1).into(),
            id_source: AssertUnwindSafe(None),
            log: ConnectionLog::default(),
            losses: Losses::default(),
            ending_links: EndingLinks::default(),
            limits: AssertUnwindSafe(OnceLock::new()),
            timeout_check: AssertUnwindSafe(OnceLock::new()),
            stall_check: AssertUnwindSafe(OnceLock::new()),
        }
    }

    /// Takes the ids from [`Broker::connection_id_source`](framegate_broker::Broker::connection_id_source), so that
    /// a number never names both a client and the broker connection of another.
    #[must_use]
    pub fn with_id_source(mut self, next: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        self.id_source.0 = Some(Box::new(next));
        self
    }

    /// Logs failed logins within a limit that others share.
    #[must_use]
    pub fn with_login_log(mut self, limit: Arc<LogLimit>) -> Self {
        self.log.refusals = limit;
        self
    }

    /// Sets where the connection limit of a vhost is looked up, and where refused logins are counted. Only the
    /// first call has an effect.
    pub fn set_limits(
        &self,
        vhost_limit: impl Fn(&str) -> Option<u32> + Send + Sync + 'static,
        refusals: LimitRefusals,
    ) {
        let _ = self.limits.set((Box::new(vhost_limit), refusals));
    }

    /// Sets what runs between the timeout of a connection on a [link](Endpoint::link) and the end of its broker
    /// connection. Only the first call has an effect.
    pub fn set_timeout_check(
        &self,
        check: impl Fn(NonZeroU64, ConnectionId) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) {
        self.timeout_check.get_or_init(|| Box::new(check));
    }

    /// Sets how to tell whether the requests of a client, direct or on a [link](Endpoint::link), may recently have
    /// waited so long that it gave up. Only the first call has an effect.
    pub fn set_stall_check(&self, check: impl Fn(Option<NonZeroU64>) -> bool + Send + Sync + 'static) {
        self.stall_check.get_or_init(|| Box::new(check));
    }

    pub(crate) fn has_stalled(&self, link: Option<NonZeroU64>) -> bool {
        self.stall_check.get().is_some_and(|check| check(link))
    }

    /// Returns the number of connections, including those that have not logged in.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table().entries.len()
    }

    /// Returns whether there are no connections.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns all connections in order of id, without details. It wakes none of them.
    #[must_use]
    pub fn summaries(&self) -> Vec<ConnectionStatus> {
        self.entries().iter().map(|entry| entry.status()).collect()
    }

    /// Returns the connections that `filter` selects in order of id, with details.
    ///
    /// Each selected session is woken to describe itself. `filter` sees no details.
    pub async fn list(&self, filter: impl Fn(&ConnectionStatus) -> bool) -> Vec<ConnectionStatus> {
        let mut entries = self.entries();
        entries.retain(|entry| filter(&entry.status()));
        describe(entries).await
    }

    /// Returns one connection, with details.
    pub async fn get(&self, id: ClientId) -> Option<ConnectionStatus> {
        let entry = self.entry(id)?;
        describe(vec![entry]).await.pop()
    }

    /// Closes a connection, and returns `false` if there is none with this id.
    ///
    /// It returns at once. The connection then tells its client the reason and releases its leases, whether
    /// or not the client is reading.
    pub fn close(&self, id: ClientId, disconnect: Disconnect) -> bool {
        self.entry(id).map(|entry| entry.close(disconnect)).is_some()
    }

    /// Closes the connections that `select` accepts, and returns their number. `select` sees no details.
    pub fn close_where(&self, select: impl Fn(&ConnectionStatus) -> bool, disconnect: &Disconnect) -> usize {
        let entries = self.entries();
        entries.iter().filter(|entry| select(&entry.status()) && entry.close(disconnect.clone())).count()
    }

    /// Closes the connections whose access has been revoked, and returns their number. The others adopt their
    /// users' current topic rules.
    ///
    /// Call it after a change to users or permissions has become visible. A login is entered in the registry
    /// before it is checked for revocation, so either that check or this call closes it.
    pub fn revalidate(&self) -> usize {
        let mut closed = 0;
        for entry in self.entries() {
            let login = entry.state().login.clone();
            let Some((principal, vhost)) = login else { continue };
            if let Some(revocation) = principal.revocation(&vhost) {
                closed += usize::from(entry.close(Disconnect::revoked(revocation)));
            } else if let Some(updated) = principal.with_current_rules(&vhost)
                && self.renew_stream(&entry.stream_id(), &updated).is_err()
            {
                // Only event streams can be renewed from outside their task.
                entry.request_rules_update();
            }
        }
        closed
    }

    pub(super) fn insert(&self, endpoint: Endpoint, transport: Transport) -> Arc<Entry> {
        let mut table = self.table();
        table.last_id = self.id_after(table.last_id);
        let entry = Arc::new(Entry::new(ClientId(table.last_id), endpoint, transport));
        table.entries.insert(entry.id, Arc::clone(&entry));
        entry
    }

    /// Allocates an id with the same remainder as `last`, which identifies the shard.
    fn id_after(&self, last: u64) -> u64 {
        let Some(next) = &self.id_source.0 else { return last + self.step };
        loop {
            let id = next();
            if id % self.step == last % self.step {
                return id;
            }
        }
    }

    pub(super) fn remove(&self, entry: &Entry) {
        let mut table = self.table();
        table.entries.remove(&entry.id);
        table.log_out(entry);
    }

    /// Replaces the login of an entry, unless the user or the vhost is at its connection limit. A connection
    /// that logs in again keeps its places, even if a limit was lowered. Returns the limit that a takeover exceeds.
    pub(super) fn log_in(
        &self,
        entry: &Entry,
        principal: &Principal,
        vhost: &Name,
        stage: LoginStage,
    ) -> Result<Option<BrokerError>, BrokerError> {
        let limits = self.limits.get().filter(|_| stage != LoginStage::Provisional);
        let vhost_max = limits.and_then(|_| self.vhost_max(principal, vhost));
        let result = self.table().log_in(entry, principal, vhost, stage, vhost_max);
        if let (Err(error), Some((_, refusals))) = (&result, limits) {
            refusals.observe(error);
        }
        result
    }

    /// Returns the connection limit of a vhost for a user.
    pub(super) fn vhost_max(&self, principal: &Principal, vhost: &Name) -> Option<u32> {
        let max = self.limits.get().and_then(|(vhost_limit, _)| vhost_limit(vhost))?;
        // Half of the vhost's connections remain for users who log in.
        Some(if principal.may(Action::UseConnectionReserve, vhost) { max } else { max / 2 })
    }

    pub(super) fn log_out(&self, entry: &Entry) {
        self.table().log_out(entry);
    }

    /// Copies the entries, so that callbacks run without the table's lock.
    fn entries(&self) -> Vec<Arc<Entry>> {
        self.table().entries.values().cloned().collect()
    }

    pub(super) fn entry(&self, id: ClientId) -> Option<Arc<Entry>> {
        self.table().entries.get(&id).cloned()
    }

    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        self.table.locked()
    }
}

impl Table {
    pub(super) fn log_in(
        &mut self,
        entry: &Entry,
        principal: &Principal,
        vhost: &Name,
        stage: LoginStage,
        vhost_max: Option<u32>,
    ) -> Result<Option<BrokerError>, BrokerError> {
        let mut state = entry.state();
        // Forged addresses would use up these limits, so UDP peers have only that of their listener.
        if entry.transport == Transport::Udp {
            state.login = Some((principal.clone(), vhost.clone()));
            return Ok(None);
        }
        let previous = state.login.as_ref();
        let mut room = Ok(());
        let is_new_user = previous.is_none_or(|(user, _)| user.name() != principal.name());
        let is_new_vhost =
            !state.is_counted_in_vhost || previous.is_none_or(|(_, previous)| previous != vhost);
        if is_new_user {
            room = self.users.check(principal.name(), principal.connections_max(), USER_CONNECTIONS);
        }
        if is_new_vhost {
            room = room.and_then(|()| self.vhosts.check(vhost, vhost_max, VHOST_CONNECTIONS));
        }
        if let Some(unreported) = self.unreported.as_mut().filter(|_| is_new_user || is_new_vhost) {
            // The owner decides, and counts the refusal.
            unreported.request_admission(entry.id);
            room = Ok(());
        }
        let exceeded = match room {
            Err(error) if stage != LoginStage::Takeover => return Err(error),
            room => room.err(),
        };
        self.release(&mut state);
        // The server's own connections do not count against a user who has their name.
        if !principal.is_internal() {
            self.users.add(principal.name());
        }
        if stage != LoginStage::Provisional {
            self.vhosts.add(vhost);
            state.is_counted_in_vhost = true;
        }
        state.login = Some((principal.clone(), vhost.clone()));
        Ok(exceeded)
    }

    pub(super) fn log_out(&mut self, entry: &Entry) {
        let mut state = entry.state();
        if let Some(unreported) = self.unreported.as_mut().filter(|_| state.login.is_some()) {
            unreported.log_out(entry.id);
        }
        state.broker_connection = None;
        if entry.transport == Transport::Udp {
            state.login = None;
        }
        self.release(&mut state);
    }

    fn release(&mut self, state: &mut State) {
        let Some((principal, vhost)) = state.login.take() else { return };
        if !principal.is_internal() {
            self.users.remove(principal.name());
        }
        if std::mem::take(&mut state.is_counted_in_vhost) {
            self.vhosts.remove(&vhost);
        }
    }
}

/// The number of connections, by name.
#[derive(Default)]
struct Counts(HashMap<Name, u32>);

impl Counts {
    fn check(&self, name: &Name, max: Option<u32>, what: &'static str) -> Result<(), BrokerError> {
        match max.filter(|max| self.0.get(name).copied().unwrap_or(0) >= *max) {
            Some(max) => Err(BrokerError::Limit { what, max: max.into() }),
            None => Ok(()),
        }
    }

    fn add(&mut self, name: &Name) {
        *self.0.entry(name.clone()).or_default() += 1;
    }

    fn remove(&mut self, name: &Name) {
        match self.0.get_mut(name) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.0.remove(name)),
        }
    }
}

/// Collects the details of all entries, and omits those that end meanwhile.
pub(super) async fn describe(entries: Vec<Arc<Entry>>) -> Vec<ConnectionStatus> {
    let asked_at = Instant::now();
    let deadline = asked_at + DESCRIBE_TIMEOUT;
    let inquiries: Vec<_> = entries.iter().map(|entry| (entry.status(), entry.inquire())).collect();
    let mut statuses = Vec::with_capacity(inquiries.len());
    for (entry, (mut status, inquiry)) in entries.iter().zip(inquiries) {
        let answer = match &entry.node {
            Some(node) => {
                let answer = node.wait_for_details(inquiry, asked_at, deadline).await;
                // The answer has also updated the byte counts.
                let ConnectionStatus { bytes_in, bytes_out, broker_connection, .. } = entry.status();
                status = ConnectionStatus { bytes_in, bytes_out, broker_connection, ..status };
                answer
            }
            None => match timeout_at(deadline, inquiry).await {
                Ok(answer) => answer.map_err(|_| TryRecvError::Closed),
                Err(_) => Err(TryRecvError::Empty),
            },
        };
        match answer {
            Ok(details) => status.details = details,
            Err(TryRecvError::Closed) => continue,
            Err(TryRecvError::Empty) => status.details.truncated = true,
        }
        status.details.enforce_limits();
        statuses.push(status);
    }
    statuses
}
