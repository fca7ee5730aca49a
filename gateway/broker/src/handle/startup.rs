//! From a store to a running broker.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak, mpsc};

use framegate_storage::{ReportFn, ShardId, ShardStore, StoreError};

use super::{Alive, Broker, Shared};
use crate::limits::Limits;
use crate::routing::TopologyEditor;
use crate::shard::command::Command;
use crate::shard::{Clock, Lookout, Shard, check_bodies, spawn};
use crate::state::State;
use crate::types::headers::HeaderTable;
use crate::types::name::Name;

/// What a broker is made of.
pub struct Startup {
    /// Where the log is.
    pub store: Arc<dyn ShardStore>,
    /// Bounds.
    pub limits: Limits,
    /// How headers are read.
    pub headers: HeaderTable,
    /// Vhosts that exist; at least `/`.
    pub vhosts: Vec<Name>,
}

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// Storage could not be claimed or recovered.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The log holds something that this version does not understand.
    #[error("record {lsn} of the log cannot be read: {detail}")]
    Record {
        /// Which record.
        lsn: u64,
        /// What is wrong.
        detail: String,
    },
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

pub(super) fn start(startup: Startup) -> Result<Broker, StartError> {
    let Startup { store, limits, headers, vhosts } = startup;
    let (inbox, receiver) = mpsc::channel();
    let line: Arc<OnceLock<Weak<Shared>>> = Arc::default();
    let reports = (Arc::clone(&line), inbox.clone());
    let report: ReportFn = Box::new(move |report| {
        let (line, inbox) = &reports;
        match line.get().map(Weak::upgrade) {
            Some(Some(shared)) => shared.report(report),
            // after the end nobody listens, and nothing is promised
            Some(None) => {}
            None => drop(inbox.send(Command::Report(report))),
        }
    });
    let claim = store.claim(ShardId(0), report)?;
    let (state, time_ms) = crate::shard::replay(&*store, &claim)?;
    check_bodies(&state, &*store, claim.shard)?;
    warn_of_unconfigured_vhosts(&state, &vhosts);
    let topology = TopologyEditor::new(&vhosts).publish().unwrap_or_default();
    let shared = Shared::new(limits, headers, vhosts, claim.generation, topology, inbox);
    let _ = line.set(Arc::downgrade(&shared));
    let (clock, now) = Clock::start(time_ms);
    shared.clock_offset_ms.store(clock.offset().0, Ordering::Relaxed);
    let mut core = Shard::new(state, claim, Arc::clone(&store), Arc::clone(&shared), now)?;
    core.watched_by(Lookout::start(&store, ShardId(0), &shared)?);
    spawn(core, clock, receiver, Arc::clone(&shared))?;
    let alive = Arc::new(Alive(Arc::clone(&shared)));
    Ok(Broker { shared, store, alive })
}

fn warn_of_unconfigured_vhosts(state: &State, configured: &[Name]) {
    let messages = state.queues().map(|queue| (&queue.vhost, queue.count));
    let events = state.topics().map(|topic| (&topic.vhost, topic.entries.next() - topic.entries.first()));
    let schedules = state.schedules.iter().map(|((vhost, _), _)| (vhost, 1));
    let mut stored = BTreeMap::<&Name, u64>::new();
    for (vhost, count) in messages.chain(events).chain(schedules) {
        *stored.entry(vhost).or_default() += count;
    }
    for (vhost, items) in
        stored.into_iter().filter(|(vhost, items)| *items > 0 && !configured.contains(vhost))
    {
        tracing::warn!(
            vhost = vhost.as_str(),
            items,
            "a vhost holds data but is not configured; add it to `vhosts` to reach the data"
        );
    }
}
