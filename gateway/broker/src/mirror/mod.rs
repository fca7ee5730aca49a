//! A mirror: the stand-in for a shard on a node that does not own it.
//!
//! A mirror is a broker without data. Its subscriptions read the events that the shard's owner sends over a
//! [`Channel`], and continue on the channel to the next owner. Its connections send their requests to the owner.
//! This module is for the server only.

mod error;
mod feeds;
mod principals;
mod requests;
mod wire;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use framegate_storage::ShardStore;
use tokio::sync::mpsc;

use self::feeds::MirroredFeeds;
pub use self::feeds::serve_feeds;
use self::requests::Requests;
pub use self::requests::{
    AdmitPublishes, Attempt, FindLogin, RestoreFilter, attempt_publish, serve_requests,
};
use crate::handle::{Broker, Follower};
use crate::shard::log::recovery::StartError;
use crate::shared::Config;
pub use crate::shared::RemoteConnections;
use crate::types::fence::Fence;

/// One end of an ordered stream of messages between a mirror and an owner.
///
/// Both queues are short, so an end must go on receiving while it waits to send.
#[non_exhaustive]
pub struct Channel {
    /// The messages of the other end.
    pub incoming: mpsc::Receiver<Bytes>,
    /// The messages for the other end.
    pub outgoing: mpsc::Sender<Bytes>,
}

impl Channel {
    /// The size limit of a message.
    pub const MESSAGE_BYTES_MAX: usize = 256 * 1024 * 1024;
    /// The number of messages in each queue.
    const QUEUED_MAX: usize = 4;

    /// Creates both ends of a channel.
    #[must_use]
    pub fn pair() -> (Self, Self) {
        let [(to_first, first), (to_second, second)] = [Self::QUEUED_MAX; 2].map(mpsc::channel);
        (Self { incoming: first, outgoing: to_second }, Self { incoming: second, outgoing: to_first })
    }
}

/// Returns the connections that the owner's `broker` runs for mirrors.
#[must_use]
pub fn remote_connections(broker: &Broker) -> RemoteConnections {
    broker.shared().remote_connections.clone()
}

impl Broker {
    /// Returns whether this is a mirror.
    #[must_use]
    pub fn is_mirror(&self) -> bool {
        self.shared().remote.get().is_some()
    }

    /// Returns whether this is a mirror on a node that is not stopping.
    #[must_use]
    pub fn is_running_mirror(&self) -> bool {
        self.is_mirror() && !self.shared().is_node_stopping.load(Ordering::Acquire)
    }
}

/// A handle to a mirror. Clones refer to the same mirror.
#[derive(Clone)]
pub struct Mirror {
    broker: Broker,
    feeds: Arc<MirroredFeeds>,
    requests: Arc<Requests>,
}

impl Mirror {
    /// Starts a mirror on an empty, volatile store. It delivers nothing while `is_current` returns `false`.
    /// Blocks.
    ///
    /// # Errors
    /// As for [`Broker::start`].
    pub fn start(
        store: Arc<dyn ShardStore>,
        config: Config,
        is_current: Box<dyn Fn() -> bool + Send + Sync>,
    ) -> Result<Self, StartError> {
        let broker = Follower::new(store).promote_behind(Fence::conditional(is_current), config)?;
        broker.shared().admission.randomize_ids();
        let ring_bytes_max = broker.limits().ring_bytes_max;
        let feeds = MirroredFeeds::new(broker.shared().hub.clone(), broker.fence().clone(), ring_bytes_max);
        broker.shared().feed_source.get_or_init(|| Arc::new(Arc::clone(&feeds)));
        let requests = Arc::<Requests>::default();
        broker.shared().remote.get_or_init(|| Arc::<Requests>::clone(&requests));
        Ok(Self { broker, feeds, requests })
    }

    /// Returns the broker that serves the mirror's clients.
    #[must_use]
    pub fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Returns the number of topic subscriptions.
    #[must_use]
    pub fn subscriptions(&self) -> usize {
        self.feeds.subscriptions()
    }

    /// Returns whether the mirror has a channel to an owner that takes the calls of [`attempt_publish`].
    #[must_use]
    pub fn passes_publishes(&self) -> bool {
        self.requests.publishes.is_open()
    }

    /// Feeds the subscriptions from an owner that runs [`serve_feeds`], until the channel ends. Cancel-safe:
    /// the next call resumes every subscription. Only one call may run at a time.
    pub async fn run_feeds(&self, channel: Channel) {
        self.feeds.run(channel).await;
    }

    /// Sends the requests of the connections to an owner that runs [`serve_requests`], until the channel ends.
    /// Unanswered requests then fail, and connections that consume a queue or group end. Dropping the future does
    /// the same. Only one call may run at a time.
    pub async fn run_requests(&self, channel: Channel) {
        self.requests.run(channel, self.broker.calendar()).await;
    }

    /// Sets the mirror's [calendar](Broker::calendar) to a reading of the owner's, in ms since the Unix epoch.
    /// [`run_requests`](Self::run_requests) keeps it up to date.
    pub fn set_owner_time(&self, now_ms: u64) {
        self.broker.calendar().follow(now_ms);
    }

    /// Records that the node is stopping, so that its clients are not told that it has lost the owner.
    pub fn set_node_stopping(&self) {
        self.broker.shared().is_node_stopping.store(true, Ordering::Release);
    }

    /// Ends all subscriptions, and refuses further subscriptions and publishes.
    pub fn close(&self) {
        self.broker.refuse_publishes();
        self.feeds.close();
    }
}
