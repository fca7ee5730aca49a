//! Commands for a queue's stall detection and dead-letter queue (DLQ) settings.

use framegate_adaptor_api::Outbound;
use framegate_broker::{JobQueuePolicy, JobQueuePolicyChange, JobRequest};

use super::{Call, Pending};
use crate::codec::{Item, Raw};
use crate::commands::{CommandError, Fields, Op, lenient_queue};
use crate::reply::job::to_i64;
use crate::reply::{ReqId, put_ok};

pub(super) fn configure(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let queue_name = fields.required_text("queue")?;
    let Some(queue) = lenient_queue(fields)? else {
        return Err(format!("invalid queue name '{queue_name}'").into());
    };
    let request = match call.op {
        Op::SetStallConfig => JobRequest::SetQueuePolicy(queue, parse_stall_config(&config(fields)?)?),
        Op::SetDlqConfig => JobRequest::SetQueuePolicy(queue, parse_dlq_config(&config(fields)?)?),
        _ => JobRequest::QueuePolicy(queue),
    };
    call.submit(request);
    Ok(())
}

pub(super) fn reply_policy(req_id: &ReqId, pending: &Pending, policy: &JobQueuePolicy, out: &mut Outbound) {
    put_ok(req_id, out, |map| {
        let mut map = map.map("config");
        if pending.op == Op::GetStallConfig {
            map.bool("enabled", policy.detects_stalls);
            map.int("stallInterval", to_i64(policy.heartbeat_timeout_ms));
            map.int("maxStalls", policy.stalls_max.into());
            map.int("gracePeriod", to_i64(policy.grace_ms));
        } else {
            map.bool("autoRetry", policy.auto_retry);
            map.int("autoRetryInterval", to_i64(policy.auto_retry_delay_ms));
            map.int("maxAutoRetries", policy.auto_retries_max.into());
            map.int_or_nil("maxAge", policy.dlq_retention_ms.map(to_i64));
            map.int("maxEntries", policy.dlq_capacity.into());
        }
        map.end();
    });
}

fn config<'a>(fields: &Fields<'a>) -> Result<Fields<'a>, CommandError> {
    fields.map("config")?.ok_or_else(|| "config is required".into())
}

/// Reads an optional number, clamping negative values to zero.
fn number(config: &Fields<'_>, name: &str) -> Result<Option<u64>, CommandError> {
    match config.item(name) {
        None | Some(Item::Undefined) => Ok(None),
        Some(_) => match config.lenient_int(name) {
            Some(number) => Ok(Some(u64::try_from(number).unwrap_or(0))),
            None => Err(format!("{name} must be a number").into()),
        },
    }
}

fn count(config: &Fields<'_>, name: &str) -> Result<Option<u32>, CommandError> {
    Ok(number(config, name)?.map(|number| u32::try_from(number).unwrap_or(u32::MAX)))
}

fn flag(config: &Fields<'_>, name: &str) -> Result<Option<bool>, CommandError> {
    match config.item(name) {
        None | Some(Item::Undefined) => Ok(None),
        Some(Item::Bool(flag)) => Ok(Some(flag)),
        Some(_) => Err(format!("{name} must be a boolean").into()),
    }
}

/// Parses the `config` of SetStallConfig.
pub(crate) fn parse_stall_config(config: &Fields<'_>) -> Result<JobQueuePolicyChange, CommandError> {
    Ok(JobQueuePolicyChange {
        detects_stalls: flag(config, "enabled")?,
        heartbeat_timeout_ms: number(config, "stallInterval")?,
        grace_ms: number(config, "gracePeriod")?,
        stalls_max: count(config, "maxStalls")?,
        ..JobQueuePolicyChange::default()
    })
}

/// Parses the `config` of SetDlqConfig.
pub(crate) fn parse_dlq_config(config: &Fields<'_>) -> Result<JobQueuePolicyChange, CommandError> {
    let is_unlimited = config.raw("maxAge").map(Raw::item) == Some(Item::Nil);
    Ok(JobQueuePolicyChange {
        auto_retry: flag(config, "autoRetry")?,
        auto_retry_delay_ms: number(config, "autoRetryInterval")?,
        auto_retries_max: count(config, "maxAutoRetries")?,
        dlq_retention_ms: if is_unlimited { Some(None) } else { number(config, "maxAge")?.map(Some) },
        dlq_capacity: count(config, "maxEntries")?,
        ..JobQueuePolicyChange::default()
    })
}
