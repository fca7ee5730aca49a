//! Integration tests of this crate, in one binary so that it is linked once.

mod clock;
mod crashes;
mod depth;
mod edges;
mod faults;
mod feeds;
mod keeping;
mod large;
#[path = "support/mirror.rs"]
mod mirror;
mod queues;
mod repair;
mod support;
mod year;
