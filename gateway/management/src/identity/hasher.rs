//! Runs Argon2 off the async threads, a few hashes at a time.

use std::collections::HashMap;
use std::num::NonZero;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use framegate_adaptor_api::LoginError;
use framegate_adaptor_api::internal::task;
use framegate_broker::BrokerError;
use framegate_broker::lock::LockExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::account::UserAccount;
use super::change::IdentityError;
use super::limits::{HASHING_THREADS_MAX, HASHING_WAIT_MAX};
use super::password::{PasswordHash, digest, random_bytes};

pub(super) struct Hasher {
    threads: usize,
    permits: Arc<Semaphore>,
    /// Keys the digests of verified passwords, which are kept in memory.
    cache_key: hmac::Key,
    /// A dummy hash to verify against when a user has none, so that timing does not reveal that.
    decoy: PasswordHash,
    /// How long the latest hash took, or 0 before the first.
    hash_micros: AtomicU64,
    queues: NameQueues,
}

impl Hasher {
    pub(super) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let threads = (cores / 2).clamp(1, HASHING_THREADS_MAX);
        Self {
            threads,
            permits: Arc::new(Semaphore::new(threads)),
            cache_key: hmac::Key::new(hmac::HMAC_SHA256, &random_bytes::<32>()),
            decoy: PasswordHash::sha256(""),
            hash_micros: AtomicU64::new(0),
            queues: NameQueues::default(),
        }
    }

    /// Hashes a new password. If `current` is a hash of it, that is kept, so that no connection is closed.
    pub(super) async fn hash(
        &self,
        password: String,
        current: Option<PasswordHash>,
    ) -> Result<PasswordHash, IdentityError> {
        if let Some(current) = current {
            let hash = current.clone();
            let password = password.clone();
            let is_same = match current.is_slow() {
                true => self.run(self.permit().await?, move || hash.verify(&password)).await?,
                false => hash.verify(&password),
            };
            if is_same {
                return Ok(current);
            }
        }
        self.run(self.permit().await?, move || PasswordHash::argon2(&password)).await?
    }

    /// Returns whether `password` is that of `account`, which belongs to the name `user`.
    ///
    /// With `pad`, every failure takes as long as an Argon2 hash, so that its duration does not reveal
    /// whether the user exists or what kind of hash it has.
    pub(super) async fn verify(
        &self,
        user: &str,
        account: Option<&Arc<UserAccount>>,
        password: &str,
        pad: bool,
    ) -> Result<bool, LoginError> {
        let hash = account.and_then(|account| account.user.password.as_ref());
        let slow = hash.filter(|hash| hash.is_slow());
        let fast = hash.filter(|hash| !hash.is_slow());
        let tag = hmac::sign(&self.cache_key, password.as_bytes());
        let is_cached = || account.is_some_and(|account| account.has_verified(&tag));
        if (fast.unwrap_or(&self.decoy).verify(password) && fast.is_some()) || is_cached() {
            return Ok(true);
        }
        if slow.is_none() && !pad {
            return Ok(false);
        }
        let busy = |_| BrokerError::Limit { what: "concurrent password checks", max: self.threads as u64 };
        // The logins of one name take turns, so that a flood of them does not delay other users.
        let queue = self.queues.join(user);
        let _turn = timeout(HASHING_WAIT_MAX, queue.turn.lock()).await.map_err(busy)?;
        // When many clients of one user connect at once, only the first has to hash.
        if is_cached() {
            return Ok(true);
        }
        let hash_micros = self.hash_micros.load(Ordering::Relaxed);
        if slow.is_none() && hash_micros > 0 {
            sleep(Duration::from_micros(hash_micros)).await;
            return Ok(false);
        }
        let permit = timeout(HASHING_WAIT_MAX, self.permit()).await.map_err(busy)??;
        let password = password.to_owned();
        let target = slow.cloned().zip(account.cloned());
        let verify = move || {
            let Some((hash, account)) = target else {
                drop(std::hint::black_box(PasswordHash::argon2(&password)));
                return false;
            };
            let is_valid = hash.verify(&password);
            if is_valid {
                account.set_verified(tag);
            }
            is_valid
        };
        Ok(self.run(permit, verify).await?)
    }

    async fn permit(&self) -> Result<OwnedSemaphorePermit, BrokerError> {
        Arc::clone(&self.permits).acquire_owned().await.map_err(|_| BrokerError::Stopping)
    }

    /// Runs and times one hash. The thread holds the permit, even if the client disconnects.
    async fn run<T: Send + 'static>(
        &self,
        permit: OwnedSemaphorePermit,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BrokerError> {
        let timed = move || {
            let _permit = permit;
            let started = Instant::now();
            (hash(), started.elapsed())
        };
        let (output, elapsed) = task::run_blocking(timed).await.map_err(|_| BrokerError::Stopping)?;
        self.hash_micros.store(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        Ok(output)
    }
}

type Turn = Arc<tokio::sync::Mutex<()>>;

/// The queue and the number of waiting logins of each name that has any, by the name's digest.
#[derive(Default)]
struct NameQueues(Mutex<HashMap<String, (Turn, usize)>>);

struct QueuedLogin<'a> {
    queues: &'a NameQueues,
    key: String,
    turn: Turn,
}

impl NameQueues {
    fn join(&self, name: &str) -> QueuedLogin<'_> {
        let key = digest(name);
        let mut queues = self.0.locked();
        let (turn, logins) = queues.entry(key.clone()).or_default();
        *logins += 1;
        QueuedLogin { queues: self, key, turn: Arc::clone(turn) }
    }
}

impl Drop for QueuedLogin<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.locked();
        match queues.get_mut(&self.key) {
            Some((_, logins)) if *logins > 1 => *logins -= 1,
            _ => drop(queues.remove(&self.key)),
        }
    }
}
