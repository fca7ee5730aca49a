//! Live and replayed topic subscriptions.
//!
//! Subscribers read shared events at their own pace, outside the shard. They do not acknowledge events and
//! never block publishers or each other.
//!
//! Subscriptions to the same topic patterns share a *watch*, whose ring buffer keeps each matching event
//! until they have all read it. Other retained events are replayed from the store.

mod authorizer;
pub mod batch;
mod budget;
mod hub;
mod loss_table;
#[cfg(feature = "measure")]
pub mod measure;
mod parts;
mod plan;
mod replay;
mod ring;
mod runs;
mod slow;
mod source;
mod subscribe;
mod subscription;
#[cfg(test)]
mod tests;
mod waiters;
mod watch;

pub use crate::types::cursor::Cursor;
pub use crate::types::feed_event::{FeedEvent, FeedItem};
pub use slow::SlowConsumerPolicy;
pub use subscribe::{From, StartFilter, Subscribe};
pub use subscription::Subscription;

pub(crate) use authorizer::TopicAuthorizer;
pub(crate) use budget::{Pool, RingBudget};
pub(crate) use hub::{Hub, yield_now};
pub(crate) use loss_table::{LossKey, LossTable, NAMES_MAX};
pub(crate) use parts::{Start, SubscriptionParts};
pub(crate) use plan::Plan;
pub(crate) use replay::{Page, PageFuture, PageQuery, Replay, RetainedQuery};
pub(crate) use runs::{Run, Runs};
pub(crate) use source::{FeedSource, SubscribeFuture};
pub(crate) use watch::Watch;
