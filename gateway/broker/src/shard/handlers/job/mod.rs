//! Handles job requests and job timers, and the delivery and settlement of messages that are jobs.

mod bulk;
mod change;
mod children;
mod complete;
mod dedup;
mod dlq;
mod dropped;
mod events;
mod fail;
mod flows;
mod locks;
mod messages;
mod pull;
mod push;
mod query;
mod queues;
mod quota;
mod reports;
mod request;
mod response;
mod restore;
mod results;
mod schedules;
mod settings;
mod stalls;
mod stats;
mod storage;
mod throttle;
mod transfer;

pub(crate) use bulk::continue_bulk;
pub(crate) use complete::{on_acked, on_removed_results_timer, on_wait_timeout};
pub(crate) use dlq::{on_dlq_timer, start_retention};
pub(crate) use dropped::{fail_dropped, note_dropped};
pub(crate) use events::{on_expired, send_events};
pub(crate) use fail::{on_rejected, on_timeout};
pub(crate) use locks::{
    clear_locks, detach_leases, end_attempt, on_leases_released, on_returned, postpone_stored_locks,
    recover_locks, retire_tokens, save_attempts,
};
pub(crate) use messages::{apply_headers, frame_for_worker};
pub(crate) use pull::{on_delivered, reply_to_pull};
pub(crate) use query::on_bodies_read;
pub(crate) use queues::{
    ensure_queue, keep_declared_queue, on_queue_deleted, reclaim_obliterated_queue, remove_archived,
};
pub(crate) use reports::{admit_report, apply_report};
pub(crate) use request::{check_verdicts, handle_request};
pub(crate) use results::{accept_reply, frame_for_consumer};
pub(crate) use schedules::{on_schedule_timer, realign_schedules, start_schedules};
pub(crate) use stalls::{on_connection_lost, on_leases_expired, on_stall_timer};
pub(crate) use stats::{count_acked_messages, count_jobs, flush_history, on_history_timer};
pub(crate) use storage::remove_orphans;
pub(crate) use throttle::{count_group_delivery, has_token, may_deliver, next_message};
pub(crate) use transfer::{awaited_id, transfer};
