//! The identity service of a node: the current directory, and the path of a change to shard 0.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_adaptor_api::ServerState;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Broker, BrokerError, KvEntry, KvReplica, Name, Principal};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::GUEST;
use super::change::{Batch, Change, Committed, IdentityError, NewToken, Outcome, Password};
use super::configured::Configured;
use super::directory::Directory;
use super::edit;
use super::hasher::Hasher;
use super::password::{digest, random_bytes};
use super::records::{NAMESPACE, REVOCATIONS_NAMESPACE, Records, system_vhost};
use super::vhosts::ServedVhosts;

/// Lets secret scanners recognize a generated token.
const TOKEN_PREFIX: &str = "fgt_";

/// Carries changes to the node that owns shard 0.
pub trait Cluster: Send + Sync {
    /// Runs [`Identity::commit`] on that node, and then waits until the shards have applied the result.
    fn commit(&self, batch: Batch) -> BoxFuture<'_, Result<Committed, IdentityError>>;
}

/// The users, tokens and vhosts of a server. It authenticates clients, but does not authorize changes.
///
/// # Examples
///
/// ```
/// # use framegate_broker::{Broker, Principal};
/// use framegate_management::identity::{Change, Configured, Identity, IdentityError, Password};
///
/// # async fn example(broker: &Broker, actor: &Principal) -> Result<(), IdentityError> {
/// let identity = Identity::new(Configured::new(["/"]));
/// identity.attach(broker).await?;
/// let password = Password::Plain("secret".into());
/// let tags = Some(vec!["administrator".into()]);
/// identity.apply(actor, vec![Change::PutUser { name: "ann".into(), password, tags }]).await?;
/// assert!(identity.directory().user("ann").is_some());
/// # Ok(())
/// # }
/// ```
pub struct Identity {
    pub(super) this: Weak<Self>,
    pub(super) hasher: Hasher,
    /// The principal that all anonymous logins share.
    pub(super) anonymous_login: OnceLock<Principal>,
    directory: ArcSwap<Directory>,
    /// Notified after each new directory.
    changed: watch::Sender<()>,
    /// Shard 0, while this node owns it. The lock also orders the replacements of the directory.
    store: Mutex<Option<Broker>>,
    /// The vhosts of the attached broker, if there is no cluster. Taken out during an update.
    served: Mutex<Option<ServedVhosts>>,
    /// Held from the validation of a batch until it is durable.
    write_turn: tokio::sync::Mutex<()>,
    cluster: OnceLock<Box<dyn Cluster>>,
    /// The unlisted vhosts whose data is on another shard than their placement names, with that shard.
    misplaced: Mutex<HashMap<String, u16>>,
}

#[derive(Default)]
struct Installed(OnceLock<Arc<Identity>>);

impl Identity {
    /// Creates a service that knows no stored entries yet.
    #[must_use]
    pub fn new(configured: Configured) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            hasher: Hasher::new(),
            anonymous_login: OnceLock::new(),
            directory: ArcSwap::from_pointee(Directory::new(Arc::new(configured))),
            changed: watch::Sender::new(()),
            store: Mutex::default(),
            served: Mutex::default(),
            write_turn: tokio::sync::Mutex::default(),
            cluster: OnceLock::new(),
            misplaced: Mutex::default(),
        })
    }

    /// Returns the service that was [installed](Self::install) in `state`.
    #[must_use]
    pub fn of(state: &ServerState) -> Option<Arc<Self>> {
        state.get::<Installed>().0.get().cloned()
    }

    /// Makes the service available to the plugins that share `state`.
    pub fn install(self: &Arc<Self>, state: &ServerState) {
        state.get::<Installed>().0.get_or_init(|| Arc::clone(self));
    }

    /// Sends all changes through `cluster`. Without one, they go to the attached broker, which then also
    /// serves every stored vhost.
    pub fn set_cluster(&self, cluster: impl Cluster + 'static) {
        self.cluster.get_or_init(|| Box::new(cluster));
    }

    /// Refuses to create `vhost`, which would start empty although it has data in `shard`.
    pub fn reserve_misplaced_vhost(&self, vhost: &str, shard: u16) {
        self.misplaced.locked().insert(vhost.to_owned(), shard);
    }

    fn check_placement(&self, changes: &[Change]) -> Result<(), IdentityError> {
        for change in changes {
            if let Change::PutVhost { name, .. } = change
                && self.directory().vhost(name).is_none()
                && let Some(shard) = self.misplaced.locked().get(name)
            {
                return Err(IdentityError::Invalid(format!(
                    "vhost {name:?} has data in shard {shard}; restore its entry in [placement] first"
                )));
            }
        }
        Ok(())
    }

    /// Returns the current entries.
    #[must_use]
    pub fn directory(&self) -> Arc<Directory> {
        self.directory.load_full()
    }

    /// Returns a receiver that is notified after every change of the directory.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Makes subscribers check their logins again, after a change outside the directory.
    pub fn notify(&self) {
        self.changed.send_replace(());
    }

    /// Applies all changes in order, or none. Returns once they are durable and in effect.
    ///
    /// # Errors
    /// The error of the first change that fails.
    pub async fn apply(
        &self,
        actor: &Principal,
        changes: Vec<Change>,
    ) -> Result<Vec<Outcome>, IdentityError> {
        let batch = self.prepare(actor, changes).await?;
        Ok(self.submit(batch).await?.outcomes)
    }

    /// Returns the directory that [`apply`](Self::apply) would give, without changing anything. The returned changes have
    /// hashes in place of passwords.
    ///
    /// # Errors
    /// As for `apply`.
    pub async fn preview(
        &self,
        actor: &Principal,
        changes: Vec<Change>,
    ) -> Result<(Vec<Change>, Directory), IdentityError> {
        self.check_placement(&changes)?;
        let batch = self.prepare(actor, changes).await?;
        let before = self.directory();
        let (batch, records, _) = dry_run(Arc::clone(&before), batch).await?;
        let after = task::run_blocking(move || before.with_records(&records, &before)).await;
        Ok((batch.changes, after.map_err(|_| BrokerError::Stopping)?))
    }

    async fn prepare(&self, actor: &Principal, changes: Vec<Change>) -> Result<Batch, IdentityError> {
        let mut batch = Batch { actor: actor.name().to_string(), changes, token: None };
        let has_plain =
            |change: &Change| matches!(change, Change::PutUser { password: Password::Plain(_), .. });
        if batch.changes.iter().any(has_plain) {
            // Hashing is expensive, so find errors first.
            (batch, ..) = dry_run(self.directory(), batch).await?;
            self.hash_passwords(&mut batch.changes).await?;
        }
        Ok(batch)
    }

    /// Creates a token and returns its secret, of which only a digest is stored.
    ///
    /// # Errors
    /// As for [`apply`](Self::apply).
    pub async fn create_token(&self, actor: &Principal, token: NewToken) -> Result<String, IdentityError> {
        let secret = generate_secret();
        let mut changes = Vec::new();
        if !token.scopes.is_empty() {
            changes.push(Change::SetTokenScopes { name: token.name.clone(), scopes: token.scopes.clone() });
        }
        let token = Some((token, digest(&secret)));
        self.submit(Batch { actor: actor.name().to_string(), changes, token }).await?;
        Ok(secret)
    }

    fn hash_passwords<'a>(&'a self, changes: &'a mut [Change]) -> BoxFuture<'a, Result<(), IdentityError>> {
        Box::pin(async move {
            let directory = self.directory();
            for change in changes {
                let Change::PutUser { name, password, .. } = change else { continue };
                let Password::Plain(plain) = password else { continue };
                let current = directory.user(name).and_then(|user| user.password.clone());
                *password = match std::mem::take(plain) {
                    plain if plain.is_empty() => Password::None,
                    plain => Password::Hash(self.hasher.hash(plain, current).await?),
                };
            }
            Ok(())
        })
    }

    fn submit(&self, batch: Batch) -> BoxFuture<'_, Result<Committed, IdentityError>> {
        Box::pin(async move {
            if let Some(cluster) = self.cluster.get() {
                return cluster.commit(batch).await;
            }
            let committed = self.commit(batch).await?;
            self.serve_vhosts_alone().await?;
            Ok(committed)
        })
    }

    fn serve_vhosts_alone(&self) -> BoxFuture<'_, Result<(), IdentityError>> {
        Box::pin(async move {
            let _turn = self.write_turn.lock().await;
            let previous = self.served().take();
            let mut served = match previous {
                Some(served) => served,
                None => ServedVhosts::load(self.broker()?, None).await?,
            };
            served.update(&self.directory(), |_| true).await?;
            let store = self.store();
            *self.served() = store.is_some().then_some(served);
            Ok(())
        })
    }

    /// Validates and stores a batch on the node that owns shard 0.
    ///
    /// # Errors
    /// As for [`apply`](Self::apply). `Unavailable` if no broker is attached.
    pub async fn commit(&self, batch: Batch) -> Result<Committed, IdentityError> {
        self.check_placement(&batch.changes)?;
        let this = self.this.upgrade().ok_or(BrokerError::Stopping)?;
        // A separate task, so that a caller who goes away cannot leave the directory behind the store.
        let task = task::run(async move {
            let _turn = this.write_turn.lock().await;
            let broker = this.broker()?;
            let before = this.directory();
            let (_, records, outcomes) = dry_run(Arc::clone(&before), batch).await?;
            let revision = records.settings.revision;
            if revision != before.revision() {
                save(&broker, &before.records, &records).await?;
                this.advance(records);
                if before.allows_anonymous() && !this.directory().allows_anonymous() {
                    tracing::info!("the first user or token was created; clients must log in from now on");
                    // Granting a permission to the built-in guest also makes it a stored user.
                    if this.directory().user(GUEST).is_some() {
                        tracing::warn!(
                            "'guest' is now a stored user, which ends anonymous access; log in, or set \
                             auth.allow_anonymous = true"
                        );
                    }
                }
            }
            Ok::<_, IdentityError>(Committed { revision, outcomes })
        });
        task.await.map_err(|_| BrokerError::Stopping)?
    }

    /// Loads the stored entries from shard 0, and commits changes to it until [`detach`](Self::detach).
    ///
    /// # Errors
    /// `Unavailable` if the broker has stopped, and `Invalid` if an entry cannot be decoded.
    pub async fn attach(&self, broker: &Broker) -> Result<(), IdentityError> {
        let turn = self.write_turn.lock().await;
        let mut entries = Vec::new();
        for namespace in [NAMESPACE, REVOCATIONS_NAMESPACE] {
            broker.kv_store(&system_vhost(), namespace).for_each("", |entry| entries.push(entry)).await?;
        }
        self.advance(Records::decode(entries)?);
        *self.served() = None;
        *self.store() = Some(broker.clone());
        drop(turn);
        if self.cluster.get().is_none() { self.serve_vhosts_alone().await } else { Ok(()) }
    }

    /// Releases the attached broker. The entries stay in effect.
    pub fn detach(&self) {
        *self.store() = None;
        *self.served() = None;
    }

    /// Creates the replica with which a standby of shard 0 [follows](Self::follow) the stored entries.
    #[must_use]
    pub fn replica() -> KvReplica {
        KvReplica::new(system_vhost(), Name::from_static(NAMESPACE))
            .with_namespace(system_vhost(), Name::from_static(REVOCATIONS_NAMESPACE))
    }

    /// Takes the stored entries from a replica, unless newer ones are known.
    ///
    /// # Errors
    /// `Invalid` if an entry cannot be decoded.
    pub fn follow(&self, replica: &KvReplica) -> Result<(), IdentityError> {
        Records::decode(replica.entries()).map(|records| self.advance(records))
    }

    /// Like [`follow`](Self::follow), for the [`Directory::stored_entries`] of another node.
    pub fn follow_entries(&self, entries: Vec<(String, String)>) -> Result<(), IdentityError> {
        let entries = entries.into_iter().map(|(key, value)| KvEntry::new(&key, value));
        Records::decode(entries).map(|records| self.advance(records))
    }

    /// Replaces the configured entries. A server that required a login keeps requiring it.
    pub fn reconfigure(&self, mut configured: Configured) {
        let _order = self.store();
        let current = self.directory();
        configured.requires_login |= current.configured.requires_login;
        self.publish(Directory::new(Arc::new(configured)).with_records(&current.records, &current));
    }

    fn advance(&self, records: Records) {
        let _order = self.store();
        let current = self.directory();
        if records.settings.revision >= current.revision() && records != current.records {
            self.publish(current.with_records(&records, &current));
        }
    }

    fn publish(&self, directory: Directory) {
        self.directory.store(Arc::new(directory));
        self.notify();
    }

    fn broker(&self) -> Result<Broker, IdentityError> {
        self.store()
            .clone()
            .ok_or_else(|| IdentityError::Unavailable("shard 0 is not on this node".to_owned()))
    }

    fn served(&self) -> MutexGuard<'_, Option<ServedVhosts>> {
        self.served.locked()
    }

    fn store(&self) -> MutexGuard<'_, Option<Broker>> {
        self.store.locked()
    }
}

fn generate_secret() -> String {
    // These characters are also valid in URLs and in WebSocket subprotocols.
    format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(random_bytes::<32>()))
}

impl Change {
    /// Returns a change that gives a token a new secret, and that secret.
    pub(crate) fn rotate_token(name: &str, expires_at_ms: Option<u64>) -> (Self, String) {
        let secret = generate_secret();
        (Self::SetTokenSecret { name: name.to_owned(), digest: digest(&secret), expires_at_ms }, secret)
    }
}

/// Stores the changes since `previous`.
async fn save(broker: &Broker, previous: &Records, records: &Records) -> Result<(), IdentityError> {
    super::revocations::check_memory(
        &previous.revocations,
        &records.revocations,
        broker.limits().index_bytes_max,
    )?;
    let store = broker.kv_store(&system_vhost(), NAMESPACE);
    let mut writes = store.batch();
    let mut revocations = broker.kv_store(&system_vhost(), REVOCATIONS_NAMESPACE).batch();
    records.encode_changes(previous, &mut writes, &mut revocations)?;
    writes.append_writes(revocations);
    store.commit(&Principal::internal(Name::from_static(NAMESPACE)), writes).await?;
    Ok(())
}

/// Applies a batch to a copy of the entries, off the async threads. Gives the batch back.
async fn dry_run(
    directory: Arc<Directory>,
    batch: Batch,
) -> Result<(Batch, Records, Vec<Outcome>), IdentityError> {
    let apply = move || {
        let (records, outcomes) = edit::apply(&directory, &batch, now_ms())?;
        Ok::<_, IdentityError>((batch, records, outcomes))
    };
    task::run_blocking(apply).await.map_err(|_| BrokerError::Stopping)?
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("directory", &self.directory()).finish_non_exhaustive()
    }
}
