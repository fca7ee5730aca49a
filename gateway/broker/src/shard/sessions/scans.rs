//! The progress of searches through the queues of sessions and groups, which run in slices.

use std::collections::HashMap;

use crate::types::name::Name;
use crate::types::read_filter::ReadFilter;

/// The progress of the search for messages that a full queue can never deliver.
#[derive(Default)]
pub(crate) struct Scan {
    /// The filters of the queue's receivers. Empty if every message may have one.
    pub(crate) filters: Vec<ReadFilter>,
    /// The next message to examine.
    pub(crate) next: u64,
    /// The messages before this one have passed the filters.
    pub(crate) allowed_before: u64,
    /// The latest expiry time of the examined messages.
    pub(crate) latest_expiry_ms: u64,
    /// When the first examined message expires behind one that has not.
    pub(crate) restart_at_ms: u64,
    /// The filters of a group's members that acknowledge, once they were needed.
    pub(crate) keepers: Option<Vec<ReadFilter>>,
    pub(crate) sweep: Sweep,
}

/// The progress of applying a group's length limit to each of its filters.
#[derive(Default)]
pub(crate) struct Sweep {
    /// The queue length above which the next sweep starts.
    pub(crate) due_above: Option<u64>,
    /// The number of messages that each filter keeps. Empty between sweeps.
    pub(crate) kept: Vec<u64>,
    /// The positions below which the persistent and the transient messages remain to be counted.
    pub(crate) below: [u64; 2],
    /// For recent keys, one bit for each filter that allows the key. Empty between sweeps.
    pub(crate) audiences: HashMap<Name, u64>,
}
