//! A client for bunqueue job queues, for both framegate and the bunqueue server.
//!
//! [`Client`] pushes, pulls and inspects jobs. [`Worker`] runs a handler for each job and renews its lock.
//!
//! A job runs again if its acknowledgement is lost, so handlers should be idempotent.
//!
//! Data and results can be any serde type, nested up to 128 levels. Integers keep up to 64 bits, but the
//! bunqueue server refuses job data with an integer from 2^53.

mod client;
mod job;
mod msgpack;
mod protocol;
mod worker;

pub use client::Client;
pub use job::{Job, JobCounts, JobState, NewJob, PullOptions};
pub use worker::Worker;
