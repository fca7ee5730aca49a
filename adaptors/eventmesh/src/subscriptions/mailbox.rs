//! The state of each HTTP subscriber: its durable subscriptions, and deliveries that wait for a poll.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::webhook::owner_is_authorized;
use framegate_adaptor_api::{Client, HttpContext};
use framegate_broker::internal::Action;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Broker, BrokerError, Define, Delivery, Kind, Name, Principal, Request, Token};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::subscription::{ClientKey, Subscription};
use crate::limits::{ACK_TIMEOUT_MS, BUFFERED_TIME_MAX, SUBSCRIBERS_MAX, SWEEP_INTERVAL};
use crate::store::Writer;

/// The state of one client.
pub(crate) struct Mailbox {
    pub(crate) client_key: ClientKey,
    /// The account id of the user. Unset if the subscriptions were stored without one.
    account: OnceLock<u64>,
    /// Identifies the mailbox in delivery IDs.
    number: u64,
    signer: Signer,
    subscriptions: watch::Sender<Vec<Arc<Subscription>>>,
    /// The subscriptions that have a fetch in flight.
    pulling: Mutex<HashSet<String>>,
    /// The deliveries that wait for a poll, each with its arrival time and its topic.
    buffered: Mutex<VecDeque<(Instant, Name, Delivery)>>,
    /// Notified when a fetch completes.
    pub(crate) arrived: Notify,
    last_seen: Mutex<Instant>,
}

impl Mailbox {
    fn new(client_key: ClientKey, number: u64, signer: Signer) -> Self {
        Self {
            client_key,
            account: OnceLock::new(),
            number,
            signer,
            subscriptions: watch::Sender::new(Vec::new()),
            pulling: Mutex::default(),
            buffered: Mutex::default(),
            arrived: Notify::new(),
            last_seen: Mutex::new(Instant::now()),
        }
    }

    pub(crate) fn belongs_to(&self, principal: &Principal) -> bool {
        principal.is_owner(&self.client_key.user, self.account.get().copied())
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Vec<Arc<Subscription>>> {
        self.subscriptions.subscribe()
    }

    /// Resets the idle timeout.
    pub(crate) fn touch(&self) {
        *self.last_seen.locked() = Instant::now();
    }

    /// Claims the fetch for a subscription. Returns `false` if one is already in flight.
    pub(crate) fn begin_pull(&self, subscription: &str) -> bool {
        self.pulling.locked().insert(subscription.to_owned())
    }

    /// Buffers the result of a fetch for the next poll.
    pub(crate) fn end_pull(&self, subscription: &Subscription, deliveries: Vec<Delivery>) {
        // The name was validated at the subscription.
        let now = Instant::now();
        let topic = Name::topic(&subscription.topic).unwrap_or_default();
        self.buffered.locked().extend(deliveries.into_iter().map(|delivery| (now, topic.clone(), delivery)));
        self.pulling.locked().remove(&subscription.id);
        self.arrived.notify_waiters();
    }

    /// Takes the buffered deliveries that the client may read, and drops those whose lease has expired. They may
    /// have been fetched with more rights than the client has.
    pub(crate) fn take(&self, client: &Client, max: usize) -> Vec<Delivery> {
        let mut buffered = self.buffered.locked();
        let lease = Duration::from_millis(ACK_TIMEOUT_MS);
        buffered.retain(|(since, ..)| since.elapsed() < lease);
        let mut taken = Vec::new();
        let mut skipped = 0;
        while taken.len() < max
            && let Some((_, topic, _)) = buffered.get(skipped)
        {
            if client.principal.may(Action::Consume(Kind::Topic, topic), &client.vhost) {
                taken.extend(buffered.remove(skipped).map(|(.., delivery)| delivery));
            } else {
                skipped += 1;
            }
        }
        taken
    }

    /// Requeues the deliveries that no poll has taken for `BUFFERED_TIME_MAX`.
    fn return_stale(&self, broker: &Broker) {
        let mut buffered = self.buffered.locked();
        let mut tokens = Vec::new();
        while let Some((.., delivery)) =
            buffered.pop_front_if(|(since, ..)| since.elapsed() >= BUFFERED_TIME_MAX)
        {
            tokens.extend(delivery.token);
        }
        broker.return_unsent(tokens);
    }

    /// The ID with which the client acknowledges a delivery.
    pub(crate) fn delivery_id(&self, token: Token) -> String {
        format!("d-{:032x}-{:x}-{:016x}", token.0, self.number, self.signer.sign(token, self.number))
    }
}

/// Binds a delivery to its mailbox, so that a client cannot forge IDs.
#[derive(Clone, Default)]
struct Signer(RandomState);

impl Signer {
    fn sign(&self, token: Token, number: u64) -> u64 {
        self.0.hash_one((token.0, number))
    }

    /// Verifies a delivery ID and returns its token and mailbox number.
    fn verify(&self, id: &str) -> Option<(Token, u64)> {
        let mut parts = id.strip_prefix("d-")?.split('-');
        let token = Token(u128::from_str_radix(parts.next()?, 16).ok()?);
        let number = u64::from_str_radix(parts.next()?, 16).ok()?;
        let signature = u64::from_str_radix(parts.next()?, 16).ok()?;
        (parts.next().is_none() && signature == self.sign(token, number)).then_some((token, number))
    }
}

#[derive(Default)]
struct Table {
    by_client: HashMap<ClientKey, Arc<Mailbox>>,
    by_number: HashMap<u64, Arc<Mailbox>>,
    last_number: u64,
    signer: Signer,
    /// Notified when a mailbox is created.
    opened: Arc<Notify>,
}

impl Table {
    fn open(&mut self, client_key: &ClientKey) -> Arc<Mailbox> {
        if let Some(mailbox) = self.by_client.get(client_key) {
            return Arc::clone(mailbox);
        }
        self.last_number += 1;
        let mailbox = Arc::new(Mailbox::new(client_key.clone(), self.last_number, self.signer.clone()));
        self.by_client.insert(client_key.clone(), Arc::clone(&mailbox));
        self.by_number.insert(self.last_number, Arc::clone(&mailbox));
        self.opened.notify_waiters();
        mailbox
    }
}

/// The mailboxes of a vhost.
pub(crate) struct Mailboxes {
    table: Arc<Mutex<Table>>,
    store: Writer<Subscription>,
    broker: Broker,
    vhost: Name,
}

impl Mailboxes {
    /// Loads the stored subscriptions, and starts removing clients that are inactive for `idle`.
    pub(crate) fn start(context: &HttpContext, idle: Duration) -> Arc<Self> {
        let table = Arc::<Mutex<Table>>::default();
        let shared = Arc::clone(&table);
        let activate = move |subscription: Subscription| {
            let mailbox = shared.locked().open(&subscription.client_key);
            if let Some(account) = subscription.account {
                mailbox.account.get_or_init(|| account);
            }
            mailbox.subscriptions.send_modify(|list| {
                list.retain(|existing| existing.topic != subscription.topic);
                list.push(Arc::new(subscription));
            });
        };
        let broker = context.broker.clone();
        let vhost = context.vhost.clone();
        let shared = Arc::clone(&table);
        let deactivate = move |subscription: &Subscription| {
            if let Some(mailbox) = shared.locked().by_client.get(&subscription.client_key) {
                mailbox
                    .subscriptions
                    .send_modify(|list| list.retain(|other| other.topic != subscription.topic));
            }
        };
        let store = Writer::start(context, activate, deactivate);
        let mailboxes = Arc::new(Self { table, store, broker, vhost });
        task::spawn(Arc::clone(&mailboxes).sweep(idle, context.stopping.clone()));
        mailboxes
    }

    /// Returns whether another user has the private group that `new` needs. Its name joins the user and the client
    /// ID with a dot, which both may contain.
    pub(crate) fn is_group_taken(&self, new: &Subscription) -> bool {
        let name = format!("{}.{}", new.client_key.user, new.client_key.client);
        let table = self.table.locked();
        let has_group = |at: usize| {
            let key = ClientKey { user: name[..at].to_owned(), client: name[at + 1..].to_owned() };
            table.by_client.get(&key).is_some_and(|mailbox| {
                mailbox
                    .subscriptions
                    .borrow()
                    .iter()
                    .any(|other| other.is_exclusive() && other.topic == new.topic)
            })
        };
        new.is_exclusive()
            && !has_group(new.client_key.user.len())
            && name.match_indices('.').any(|(at, _)| has_group(at))
    }

    /// Returns whether `principal` may use a client ID. If the ID belongs to a deleted user or token of the
    /// same name, this removes its mailbox.
    pub(crate) async fn claim(&self, context: &HttpContext, key: &ClientKey, principal: &Principal) -> bool {
        self.store.loaded().await;
        let mailbox = self.table.locked().by_client.get(key).cloned();
        let Some(mailbox) = mailbox.filter(|mailbox| !mailbox.belongs_to(principal)) else { return true };
        if owner_is_authorized(context, &key.user, |owner| mailbox.belongs_to(owner)) {
            return false;
        }
        self.remove_all(key).await;
        let mut table = self.table.locked();
        // A concurrent claim may have replaced the mailbox already.
        if table.by_number.remove(&mailbox.number).is_some() {
            table.by_client.remove(key);
        }
        true
    }

    pub(crate) async fn get(&self, client_key: &ClientKey) -> Option<Arc<Mailbox>> {
        self.store.loaded().await;
        let mailbox = self.table.locked().by_client.get(client_key).cloned()?;
        mailbox.touch();
        Some(mailbox)
    }

    /// Waits until `deadline` for a client to have a mailbox. Creating one would let polls fill the table.
    pub(crate) async fn wait_for(&self, client_key: &ClientKey, deadline: Instant) -> Option<Arc<Mailbox>> {
        let opened = Arc::clone(&self.table.locked().opened);
        loop {
            let changed = opened.notified();
            let mailbox = self.get(client_key).await;
            if mailbox.is_some() || Instant::now() >= deadline {
                return mailbox;
            }
            tokio::select! {
                () = changed => {}
                () = sleep_until(deadline) => {}
            }
        }
    }

    /// Returns a client's mailbox, creating it if needed.
    pub(crate) async fn open(&self, client_key: &ClientKey, account: u64) -> Arc<Mailbox> {
        self.store.loaded().await;
        let mailbox = self.table.locked().open(client_key);
        if mailbox.subscriptions.borrow().is_empty() {
            mailbox.account.get_or_init(|| account);
        }
        mailbox
    }

    pub(crate) async fn all(&self) -> Vec<Arc<Subscription>> {
        self.store.loaded().await;
        let table = self.table.locked();
        table.by_client.values().flat_map(|mailbox| mailbox.subscriptions.borrow().clone()).collect()
    }

    /// Resolves a delivery ID, if the delivery belongs to `user`.
    pub(crate) fn token(&self, id: &str, user: &Principal) -> Option<Token> {
        let table = self.table.locked();
        let (token, number) = table.signer.verify(id)?;
        let mailbox = table.by_number.get(&number)?;
        mailbox.touch();
        mailbox.belongs_to(user).then_some(token)
    }

    /// Stores a subscription, replacing the client's previous one to the same topic. Returns the ID, which is
    /// unchanged if the subscription is.
    pub(crate) async fn put(
        &self,
        mut subscription: Subscription,
        account: u64,
    ) -> Result<String, BrokerError> {
        self.store.loaded().await;
        let (existing, clients) = {
            let table = self.table.locked();
            // Subscribing counts as activity, so the idle sweep cannot remove the new subscription.
            let mailbox = table.by_client.get(&subscription.client_key).inspect(|mailbox| mailbox.touch());
            let list = mailbox.map(|mailbox| mailbox.subscriptions.borrow().clone()).unwrap_or_default();
            subscription.account = list.first().map_or(Some(account), |first| first.account);
            (list.into_iter().find(|existing| existing.topic == subscription.topic), table.by_client.len())
        };
        if let Some(existing) = &existing
            && existing.is_same(&subscription)
        {
            return Ok(existing.id.clone());
        }
        if existing.is_none() && clients >= SUBSCRIBERS_MAX {
            return Err(BrokerError::Limit { what: "clients", max: SUBSCRIBERS_MAX as u64 });
        }
        let id = subscription.id.clone();
        self.store.put(subscription).await?;
        Ok(id)
    }

    /// Removes a client's subscription to `topic`, or all of them, except those that its owner has created
    /// with more rights. Returns whether there were any.
    pub(crate) async fn unsubscribe(
        &self,
        client: &Client,
        client_key: &ClientKey,
        topic: Option<&str>,
    ) -> bool {
        let is_match = |existing: &Subscription| {
            topic.is_none_or(|topic| existing.topic == topic)
                && (!client.principal.has_partial_rights() || existing.check_permissions(client).is_ok())
        };
        self.remove(client_key, &is_match).await
    }

    /// Removes all subscriptions of a client. Returns whether there were any.
    pub(crate) async fn remove_all(&self, client_key: &ClientKey) -> bool {
        self.remove(client_key, &|_| true).await
    }

    async fn remove(
        &self,
        client_key: &ClientKey,
        is_match: &(dyn Fn(&Subscription) -> bool + Sync),
    ) -> bool {
        self.store.loaded().await;
        let Some(mailbox) = self.table.locked().by_client.get(client_key).cloned() else { return false };
        let mut removed = Vec::new();
        mailbox.subscriptions.send_modify(|list| {
            removed.extend(list.extract_if(.., |existing| is_match(existing)));
        });
        self.store.delete(&removed).await;
        for subscription in &removed {
            self.delete_group(subscription).await;
        }
        !removed.is_empty()
    }

    /// Deletes the subscription's group, unless it is shared.
    async fn delete_group(&self, subscription: &Subscription) {
        let Some(group) = subscription.group(Default::default()).ok().filter(|_| subscription.is_exclusive())
        else {
            return;
        };
        let request = Request::Define(Define::DeleteGroup { topic: group.topic, group: group.name });
        let principal = Principal::unrestricted(Name::from_static("framegate.eventmesh"));
        // The group may already have been deleted.
        let _ = self.broker.call(&principal, &self.vhost, request).await;
    }

    /// Removes idle clients and their subscriptions, and requeues stale deliveries. Outages do not count as idle time.
    async fn sweep(self: Arc<Self>, idle: Duration, mut stopping: watch::Receiver<bool>) {
        let mut outage_time = self.broker.outage_time();
        loop {
            tokio::select! {
                () = sleep(SWEEP_INTERVAL.min(idle)) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let earlier = std::mem::replace(&mut outage_time, self.broker.outage_time());
            let unserved = outage_time.saturating_sub(earlier);
            let now = Instant::now();
            for mailbox in self.table.locked().by_client.values() {
                mailbox.return_stale(&self.broker);
                let mut last_seen = mailbox.last_seen.locked();
                *last_seen = now.min(*last_seen + unserved);
            }
            let is_idle = |mailbox: &Arc<Mailbox>| {
                // The table holds two references. An open stream or poll holds another.
                Arc::strong_count(mailbox) <= 2 && now.duration_since(*mailbox.last_seen.locked()) >= idle
            };
            let removed: Vec<ClientKey> = {
                let table = self.table.locked();
                table
                    .by_client
                    .values()
                    .filter(|mailbox| is_idle(mailbox))
                    .map(|m| m.client_key.clone())
                    .collect()
            };
            for client_key in removed {
                // The client may have returned while earlier ones were being removed.
                if !self.table.locked().by_client.get(&client_key).is_some_and(is_idle) {
                    continue;
                }
                self.remove_all(&client_key).await;
                let mut table = self.table.locked();
                let is_empty =
                    |mailbox: &Arc<Mailbox>| is_idle(mailbox) && mailbox.subscriptions.borrow().is_empty();
                if table.by_client.get(&client_key).is_some_and(is_empty)
                    && let Some(mailbox) = table.by_client.remove(&client_key)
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
    fn delivery_ids_cannot_be_forged() {
        let client_key = ClientKey { user: "ann".to_owned(), client: "c".to_owned() };
        let signer = Signer::default();
        let mailbox = Mailbox::new(client_key, 7, signer.clone());
        let id = mailbox.delivery_id(Token(9));
        assert_eq!(signer.verify(&id), Some((Token(9), 7)));
        let other = Mailbox::new(mailbox.client_key, 8, signer.clone()).delivery_id(Token(9));
        let forged = format!("{}-{}", &other[..other.len() - 17], id.rsplit('-').next().unwrap());
        for invalid in ["", "d-", "d-nope", "d-1-2", &forged, &format!("{id}-1")] {
            assert_eq!(signer.verify(invalid), None, "{invalid}");
        }
    }
}
