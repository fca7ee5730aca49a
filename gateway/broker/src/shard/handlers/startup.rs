//! Builds the components of a shard from its recovered state.

use std::sync::Arc;

use framegate_storage::Lsn;

use super::{Shard, arguments, connection, define, external, group, job, policy, session};
use crate::clock::ClockOffset;
use crate::record::Record;
use crate::shard::bodies::{BlobWriter, BodyCache, PayloadSizes};
use crate::shard::claims::Claims;
use crate::shard::command::CommandSender;
use crate::shard::compaction::Compactor;
use crate::shard::context::Context;
use crate::shard::failed_channels::FailedChannels;
use crate::shard::job::Jobs;
use crate::shard::log::ShardLog;
use crate::shard::log::recovery::StartError;
use crate::shard::queue::Queue;
use crate::shard::topic::Topics;
use crate::state::State;
use crate::topology::TopologyEditor;
use crate::types::name::Name;

/// Builds a shard on a recovered log. `last_write_ms` is the timestamp of the log's newest block, and `skew_ms`
/// is system time minus the time of a shared store.
pub(super) fn recover(
    mut log: ShardLog,
    last_write_ms: u64,
    skew_ms: i64,
    mut ctx: Context,
    commands: &CommandSender,
) -> Result<Shard, StartError> {
    ctx.shared.messages.count_added(log.stored_messages());
    // `Start` is logged even after a clean stop. Otherwise, if this run's records were lost, the next run
    // would start as clean too and reuse sequence numbers.
    log.append_synced(Record::Start { clean: log.claim().clean });
    if ClockOffset::significant(skew_ms).lag_ms() > 0 {
        tracing::warn!(skew_ms, "the system clock is behind the clock of the shared store");
    }
    let store_lag_ms = ClockOffset::significant(ctx.clock_offset().0 + skew_ms).lag_ms();
    let elapsed_ms = ctx.now.wall_ms.saturating_sub(last_write_ms);
    let shift_ms = remove_clock_lag(&mut log, elapsed_ms, store_lag_ms, &ctx);
    let mut shard = Shard {
        topology: build_topology(log.logged(), &ctx.shared.vhosts),
        bodies: BodyCache::start(&log, Arc::clone(&ctx.shared), commands.clone())?,
        blobs: BlobWriter::start(&log, commands.clone())?,
        payload_sizes: PayloadSizes::new(commands.clone()),
        compactor: Compactor::start(&log, commands.clone())?,
        topics: Topics::start(&mut log, commands.clone(), &mut ctx),
        queues: Default::default(),
        consumers: Default::default(),
        route_pulls: Default::default(),
        claims: Claims::default(),
        failed_channels: FailedChannels::default(),
        sessions: Default::default(),
        deferred_reads: Default::default(),
        outboxes: Default::default(),
        groups: Default::default(),
        jobs: Jobs::new(&ctx.shared.limits),
        events: Default::default(),
        traces: Default::default(),
        policies: Default::default(),
        work: Default::default(),
        flow_control: Default::default(),
        pacing: Default::default(),
        outages: Default::default(),
        next_leave: Default::default(),
        store_lag_ms,
        log,
        ctx,
    };
    connection::open_detached(&mut shard);
    arguments::recover(&shard);
    policy::recover(&mut shard)?;
    recover_queues(&mut shard);
    session::recover(&mut shard, shift_ms, last_write_ms);
    external::register_engines(&mut shard);
    group::recover(&mut shard);
    shard.compactor.schedule_erasure(&shard.log, &mut shard.ctx);
    job::start_retention(&mut shard);
    job::start_schedules(&mut shard);
    define::publish_topology(&mut shard);
    Ok(shard)
}

/// Shifts stored times forward if the system clock stepped ahead during the previous run. Stored times are in
/// broker time, which ignores such steps but restarts at system time. Without the shift, the step would count
/// as downtime. `elapsed_ms` is the time since the last write. Returns the shift.
///
/// Also logs the lag with which this run starts: behind its own system clock, or by `store_lag_ms` behind a shared
/// store. Only the owner can measure the latter, because in the log a slow clock looks like a stalled write.
fn remove_clock_lag(log: &mut ShardLog, elapsed_ms: u64, store_lag_ms: u64, ctx: &Context) -> u64 {
    let lag_ms = log.logged().clock_lag_ms;
    let new_lag_ms = ctx.clock_offset().lag_ms().max(store_lag_ms);
    // Broker time has not made up the part of the lag by which this run trails the store too.
    let made_up = ClockOffset::significant(store_lag_ms.cast_signed() - lag_ms.cast_signed());
    // The step may have been undone while the broker was stopped.
    let shift_ms = made_up.lag_ms().min(elapsed_ms);
    if shift_ms > 0 {
        tracing::info!(shift_ms, "adjusting stored times for an earlier lag of broker time");
    }
    if lag_ms > 0 || new_lag_ms > 0 {
        log.append_synced(Record::Clock { shift_ms, lag_ms: new_lag_ms });
    }
    shift_ms
}

fn build_topology(state: &State, vhosts: &[Name]) -> TopologyEditor {
    let mut topology = TopologyEditor::new(vhosts);
    for ((vhost, _), spec) in &state.exchanges {
        topology.declare_exchange(vhost, spec.clone());
    }
    for queue in state.queues().filter(|queue| !queue.role.is_hidden()) {
        topology.add_queue(&queue.vhost, queue.spec.name.clone(), queue.id);
        topology.set_dead_lettering(
            &queue.vhost,
            queue.id,
            Some([&queue.spec.properties, queue.properties()]),
        );
    }
    for topic in state.topics() {
        topology.add_topic(&topic.vhost, topic.spec.name.clone(), topic.id);
    }
    for (vhost, binding) in &state.bindings {
        topology.bind(vhost, binding);
    }
    topology
}

fn recover_queues(shard: &mut Shard) {
    let ids: Vec<_> = shard.log.queues().map(|queue| queue.id).collect();
    for &id in &ids {
        define::register(shard, Queue::new(id, Lsn(0), &shard.log));
    }
    job::remove_orphans(shard);
    shard.queues.recover(&shard.log, &mut shard.ctx);
    job::recover_locks(shard);
    for id in ids {
        if let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id)) {
            queue.restore_parked(state, &mut shard.ctx);
        }
        // Messages that were leased are ready again, and may exceed a length limit.
        shard.queues.check_overflow(id, &shard.log);
    }
}
