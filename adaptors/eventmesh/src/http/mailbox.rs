//! What the gateway holds for one HTTP client: its subscriptions, and deliveries until a poll takes them. All
//! clients of a vhost stand in one table; their subscriptions survive a restart.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use framegate_adaptor_api::HttpContext;
use framegate_broker::{
    Broker, BrokerError, Define, Delivery, InternalQueue, Name, Principal, Request, Token,
};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::ledger::Ledger;
use super::subscription::{Subscription, Who};
use super::told;
use crate::limits::{ACK_TIMEOUT_MS, SUBSCRIBERS_MAX, SWEEP_INTERVAL};

/// The queue that keeps subscriptions.
const QUEUE: &str = "framegate.eventmesh.subscriptions";

framegate_adaptor_api::inventory::submit! { InternalQueue::private(QUEUE) }

/// One client.
pub(crate) struct Mailbox {
    pub(crate) who: Who,
    /// Part of the ids of what is delivered to it.
    number: u64,
    subscriptions: watch::Sender<Vec<Arc<Subscription>>>,
    /// Subscriptions whose topics are being asked.
    pulled: Mutex<HashSet<String>>,
    late: Mutex<VecDeque<(Instant, Delivery)>>,
    /// Rings when something is put into `late`.
    pub(crate) arrived: Notify,
    last_seen: Mutex<Instant>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Mailbox {
    fn new(who: Who, number: u64) -> Self {
        Self {
            who,
            number,
            subscriptions: watch::Sender::new(Vec::new()),
            pulled: Mutex::default(),
            late: Mutex::default(),
            arrived: Notify::new(),
            last_seen: Mutex::new(Instant::now()),
        }
    }

    /// The subscriptions, now and whenever they change.
    pub(crate) fn watch(&self) -> watch::Receiver<Vec<Arc<Subscription>>> {
        self.subscriptions.subscribe()
    }

    /// The client is there.
    pub(crate) fn touch(&self) {
        *lock(&self.last_seen) = Instant::now();
    }

    /// Whether nobody asks the topic of this subscription; now the caller does.
    pub(crate) fn begin_pull(&self, subscription: &str) -> bool {
        lock(&self.pulled).insert(subscription.to_owned())
    }

    /// Keeps what a topic has answered for whoever polls.
    pub(crate) fn end_pull(&self, subscription: &str, deliveries: Vec<Delivery>) {
        let now = Instant::now();
        lock(&self.late).extend(deliveries.into_iter().map(|delivery| (now, delivery)));
        lock(&self.pulled).remove(subscription);
        self.arrived.notify_waiters();
    }

    /// Whether any topic is being asked.
    pub(crate) fn is_pulling(&self) -> bool {
        !lock(&self.pulled).is_empty()
    }

    /// Takes what was kept, but not what has gone to others meanwhile.
    pub(crate) fn take(&self, max: usize) -> Vec<Delivery> {
        let mut late = lock(&self.late);
        let oldest = Duration::from_millis(ACK_TIMEOUT_MS);
        late.retain(|(since, _)| since.elapsed() < oldest);
        let count = late.len().min(max);
        late.drain(..count).map(|(_, delivery)| delivery).collect()
    }

    /// The id under which a delivery is acked.
    pub(crate) fn delivery_id(&self, token: Token) -> String {
        format!("d-{:032x}-{:x}-{:016x}", token.0, self.number, seal(token, self.number))
    }
}

/// Ties a delivery to its client: without it whoever sees the parts of an id could make another.
fn seal(token: Token, number: u64) -> u64 {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    KEY.hash_one((token.0, number))
}

/// Token and mailbox of a delivery's id.
fn parse(id: &str) -> Option<(Token, u64)> {
    let mut parts = id.strip_prefix("d-")?.split('-');
    let token = Token(u128::from_str_radix(parts.next()?, 16).ok()?);
    let number = u64::from_str_radix(parts.next()?, 16).ok()?;
    let sealed = u64::from_str_radix(parts.next()?, 16).ok()?;
    (parts.next().is_none() && sealed == seal(token, number)).then_some((token, number))
}

#[derive(Default)]
struct Table {
    by_client: HashMap<Who, Arc<Mailbox>>,
    by_number: HashMap<u64, Arc<Mailbox>>,
    last: u64,
}

impl Table {
    fn open(&mut self, who: &Who) -> Arc<Mailbox> {
        if let Some(mailbox) = self.by_client.get(who) {
            return Arc::clone(mailbox);
        }
        self.last += 1;
        let mailbox = Arc::new(Mailbox::new(who.clone(), self.last));
        self.by_client.insert(who.clone(), Arc::clone(&mailbox));
        self.by_number.insert(self.last, Arc::clone(&mailbox));
        mailbox
    }
}

/// All clients of a vhost.
pub(crate) struct Mailboxes {
    table: Arc<Mutex<Table>>,
    ledger: Ledger<Subscription>,
    broker: Broker,
    vhost: Name,
}

impl Mailboxes {
    /// Reads what is kept and begins to look after it. `idle`: a client that has not been seen for so long has left. Must be called
    /// on the runtime.
    pub(crate) fn start(context: &HttpContext, idle: Duration) -> Arc<Self> {
        let table = Arc::<Mutex<Table>>::default();
        let known = Arc::clone(&table);
        let found = move |subscription: Subscription| {
            let mailbox = lock(&known).open(&subscription.who);
            mailbox.subscriptions.send_modify(|all| {
                all.retain(|known| known.topic != subscription.topic);
                all.push(Arc::new(subscription));
            });
        };
        let (broker, vhost) = (context.broker.clone(), context.vhost.clone());
        let ledger = Ledger::start(&broker, &vhost, QUEUE, found);
        let mailboxes = Arc::new(Self { table, ledger, broker, vhost });
        tokio::spawn(Arc::clone(&mailboxes).sweep(idle, context.stopping.clone()));
        mailboxes
    }

    /// The mailbox of a client that has subscribed.
    pub(crate) async fn get(&self, who: &Who) -> Option<Arc<Mailbox>> {
        self.ledger.loaded().await;
        let mailbox = lock(&self.table).by_client.get(who).cloned()?;
        mailbox.touch();
        Some(mailbox)
    }

    /// The mailbox of a client, made when it is missing.
    pub(crate) async fn open(&self, who: &Who) -> Arc<Mailbox> {
        self.ledger.loaded().await;
        lock(&self.table).open(who)
    }

    /// Every subscription.
    pub(crate) fn all(&self) -> Vec<Arc<Subscription>> {
        let table = lock(&self.table);
        table.by_client.values().flat_map(|mailbox| mailbox.subscriptions.borrow().clone()).collect()
    }

    /// Who has delivery `id`, if the user owns it.
    pub(crate) fn token(&self, id: &str, user: &str) -> Option<Token> {
        let (token, number) = parse(id)?;
        let mailbox = lock(&self.table).by_number.get(&number).cloned()?;
        mailbox.touch();
        (mailbox.who.user == user).then_some(token)
    }

    /// Keeps a subscription in place of another of the same client and topic. Gives the id in force.
    ///
    /// # Errors
    /// What the broker answers; `Limit` when there are too many clients.
    pub(crate) async fn put(&self, subscription: Subscription) -> Result<String, BrokerError> {
        self.ledger.loaded().await;
        let (known, clients) = {
            let table = lock(&self.table);
            let mailbox = table.by_client.get(&subscription.who);
            let all = mailbox.map(|mailbox| mailbox.subscriptions.borrow().clone()).unwrap_or_default();
            (all.into_iter().find(|known| known.topic == subscription.topic), table.by_client.len())
        };
        if let Some(known) = &known
            && known.is_same(&subscription)
        {
            return Ok(known.id.clone());
        }
        if known.is_none() && clients >= SUBSCRIBERS_MAX {
            return Err(BrokerError::Limit { what: "clients", max: SUBSCRIBERS_MAX as u64 });
        }
        let id = subscription.id.clone();
        self.ledger.put(subscription).await?;
        if let Some(known) = known {
            self.ledger.remove(&known.id).await;
        }
        Ok(id)
    }

    /// Ends subscriptions of a client: that to `topic`, or all. Whether there were any.
    pub(crate) async fn remove(&self, who: &Who, topic: Option<&str>) -> bool {
        self.ledger.loaded().await;
        let Some(mailbox) = lock(&self.table).by_client.get(who).cloned() else { return false };
        let mut gone = Vec::new();
        mailbox.subscriptions.send_modify(|all| {
            let ends = |known: &mut Arc<Subscription>| topic.is_none_or(|topic| known.topic == topic);
            gone.extend(all.extract_if(.., ends));
        });
        for subscription in &gone {
            self.ledger.remove(&subscription.id).await;
            self.end_group(subscription).await;
        }
        !gone.is_empty()
    }

    /// Removes a group that nobody will join again.
    async fn end_group(&self, subscription: &Subscription) {
        let Some(group) = subscription.group(Default::default()).ok().filter(|_| subscription.is_alone())
        else {
            return;
        };
        let request = Request::Define(Define::DeleteGroup { topic: group.topic, group: group.name });
        let principal = Principal::unrestricted(Name::from_static(QUEUE));
        // it may be gone already
        let _ = self.broker.call(&principal, &self.vhost, request).await;
    }

    /// Ends the subscriptions of clients that have left without a word. Who holds a stream or polls holds its mailbox.
    async fn sweep(self: Arc<Self>, idle: Duration, mut stopping: watch::Receiver<bool>) {
        loop {
            tokio::select! {
                () = sleep(SWEEP_INTERVAL.min(idle)) => {}
                () = told(&mut stopping) => return,
            }
            let left = |mailbox: &Arc<Mailbox>| {
                // the two of the table
                Arc::strong_count(mailbox) <= 2 && lock(&mailbox.last_seen).elapsed() >= idle
            };
            let gone: Vec<Who> = {
                let table = lock(&self.table);
                table.by_client.values().filter(|mailbox| left(mailbox)).map(|m| m.who.clone()).collect()
            };
            for who in gone {
                self.remove(&who, None).await;
                let mut table = lock(&self.table);
                let is_empty =
                    |mailbox: &Arc<Mailbox>| left(mailbox) && mailbox.subscriptions.borrow().is_empty();
                if table.by_client.get(&who).is_some_and(is_empty)
                    && let Some(mailbox) = table.by_client.remove(&who)
                {
                    table.by_number.remove(&mailbox.number);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_of_a_delivery_names_its_client_and_cannot_be_made_up() {
        let who = Who { user: "ann".to_owned(), client: "c".to_owned() };
        let mailbox = Mailbox::new(who, 7);
        let id = mailbox.delivery_id(Token(9));
        assert_eq!(parse(&id), Some((Token(9), 7)));
        let other = Mailbox::new(mailbox.who, 8).delivery_id(Token(9));
        let forged = format!("{}-{}", &other[..other.len() - 17], id.rsplit('-').next().unwrap());
        for wrong in ["", "d-", "d-nope", "d-1-2", &forged, &format!("{id}-1")] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
