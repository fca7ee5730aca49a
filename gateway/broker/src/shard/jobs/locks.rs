//! Locks in the log: who has which job, and until when, outlives the process. A worker that lives on when the server was killed
//! keeps its job, renews its lock and ends it with its token; nobody else gets the job before the lock has run out.
//!
//! A lock is written before its job leaves, not synced: it survives the process, and a loss of power only by chance. What a
//! connection takes without a lock is ready again after a start.

use framegate_storage::Lsn;

use super::Active;
use crate::record::{Record, SeqSet};
use crate::shard::live::{ConsumerLive, Held, Terms};
use crate::shard::timers::Timer;
use crate::shard::{DETACHED, Shard};
use crate::types::ids::{ConsumerId, QueueId, Seq};
use crate::types::job::JobLock;

impl Shard {
    /// Notes the lock of an attempt as it is; gives the position from which it outlives the process.
    pub(super) fn write_lock(&mut self, queue: QueueId, seq: Seq) -> Lsn {
        let Some(active) = self.jobs.active.get(&(queue, seq.0)) else { return Lsn(0) };
        let (Some(token), Some(lock_ms)) = (active.token, active.lock_ms) else { return Lsn(0) };
        let lock = JobLock { token, began_ms: active.began_ms, heard_ms: active.heartbeat_ms, lock_ms };
        self.log(Record::JobLock { queue, seq, lock: Some(lock) }, None, false).0
    }

    /// Messages that stay where they are are nobody's any more.
    pub(in crate::shard) fn unlock_jobs(&mut self, queue: QueueId, seqs: &SeqSet) {
        if !self.durable.jobs.has(queue) {
            return;
        }
        for seq in seqs.iter() {
            if self.durable.jobs.lock_of(queue, seq.0).is_some() {
                self.log(Record::JobLock { queue, seq, lock: None }, None, false);
            }
        }
    }

    /// After a start: what is locked is held by nobody in particular, until its token comes or its lock runs out.
    pub(in crate::shard) fn start_locks(&mut self) {
        let locks: Vec<_> = self.durable.jobs.locks().collect();
        for of_queue in locks.chunk_by(|((a, _), _), ((b, _), _)| a == b) {
            let Some(((queue, _), _)) = of_queue.first() else { continue };
            self.next_holder += 1;
            let consumer = ConsumerId(self.next_holder);
            let mut holder = ConsumerLive {
                queue: *queue,
                prefetch: None,
                pool: None,
                last_served: 0,
                terms: Terms { auto_ack: false, lease_ms: None, tokens: true },
                priority: 0,
                active: false,
                announced: false,
                in_line: false,
                waits: 0,
                lease_timer_ms: 0,
                held: Default::default(),
            };
            for ((_, seq), lock) in of_queue {
                let deadline_ms = self.hold_again(*queue, Seq(*seq), *lock, consumer);
                holder.held.insert(*seq, Held { deadline_ms, token: Some(lock.token) });
                if holder.lease_timer_ms == 0 || deadline_ms < holder.lease_timer_ms {
                    holder.lease_timer_ms = deadline_ms;
                }
            }
            self.timers.add(holder.lease_timer_ms, Timer::Lease(DETACHED, consumer));
            if let Some(live) = self.live.get_mut(queue) {
                live.holders.insert((DETACHED, consumer));
            }
            if let Some(detached) = self.connections.get_mut(&DETACHED) {
                detached.consumers.insert(consumer, holder);
            }
        }
    }

    /// One of them. Gives the monotonic time in ms at which its lock runs out.
    fn hold_again(&mut self, queue: QueueId, seq: Seq, lock: JobLock, consumer: ConsumerId) -> u64 {
        let now = self.now;
        let left_ms = |from_ms: u64, ms: u64| from_ms.saturating_add(ms).saturating_sub(now.wall_ms).min(ms);
        if let (Some(state), Some(live)) = (self.durable.queue(queue), self.live.get_mut(&queue)) {
            live.ready.keep_out(state, seq.0);
            live.held += 1;
            live.leased += 1;
        }
        self.tokens.insert(lock.token, (DETACHED, consumer, seq.0));
        let active = Active {
            connection: DETACHED,
            consumer,
            token: Some(lock.token),
            group: self.weight(queue, seq).group,
            lock_ms: Some(lock.lock_ms),
            began_ms: lock.began_ms,
            heartbeat_ms: lock.heard_ms,
            stays: true,
            may_stall: false,
        };
        self.begin_active(queue, seq, active);
        let timeout_ms = self.durable.jobs.at(queue, seq.0).and_then(|entry| entry.job.terms.timeout_ms);
        if let Some(timeout_ms) = timeout_ms {
            let due = now.mono_ms.saturating_add(left_ms(lock.began_ms, timeout_ms)).max(1);
            self.timers.add(due, Timer::JobTimeout(queue, seq.0, lock.began_ms));
        }
        now.mono_ms.saturating_add(left_ms(lock.heard_ms, lock.lock_ms)).max(1)
    }
}
