//! Integration tests of this crate, in one binary so that it is linked once.

mod backup;
mod batches;
mod clock;
mod crashes;
mod depth;
mod edge_cases;
mod faults;
mod feeds;
mod large_messages;
mod long_delays;
#[path = "support/mirror.rs"]
mod mirror;
mod mirrored_feeds;
mod mirrored_publishes;
mod moves;
mod policies;
mod queues;
mod remote;
mod repair;
mod route_plugins;
mod snapshots;
mod statistics;
mod support;
mod vhosts;
