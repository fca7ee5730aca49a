//! Carries topic subscriptions between a mirror and the shard's owner.
//!
//! For each set of patterns, the owner runs one *upstream* subscription, whose events fill a ring on the mirror.
//! It is an ordinary subscription, so it sends only durable events, replays them if the channel is slow, and
//! reports what it has lost. With a new owner, it resumes from its cursor. A live event crosses the channel once,
//! however many upstream subscriptions it matches.
//!
//! Each subscription on the mirror has a `RemoteSubscription` at the owner, which costs nothing per event. It finds
//! the start, counts as a subscriber, is listed as present, and reads the pages of a replay.
//!
//! Feeding the mirror through NATS subjects would need a second implementation of replays and loss notices.
//! Feeding it from the log would miss the events that no topic retains.

mod handle;
mod local;
mod messages;
mod owner;
mod ready;

pub(super) use local::MirroredFeeds;
pub use owner::serve_feeds;
