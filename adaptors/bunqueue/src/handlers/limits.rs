//! Commands for a queue's rate and concurrency limits.

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{JobLimits, JobRate, JobRequest};

use super::Call;
use crate::commands::{CommandError, Fields, Op, lenient_queue};
use crate::reply::job::to_i64;
use crate::reply::{ReqId, put_data};

/// Values of `rateLimitTtl` for a queue without a rate limit, and for a limit that never expires.
const NO_RATE_LIMIT: i64 = -2;
const NO_EXPIRY: i64 = -1;

pub(super) fn queue_limits(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let queue_name = fields.required_text("queue")?;
    let Some(queue) = lenient_queue(fields)? else {
        return Err(format!("invalid queue name '{queue_name}'").into());
    };
    let request = match call.op {
        Op::RateLimit => JobRequest::SetRate(queue, Some(rate(fields)?)),
        Op::RateLimitClear => JobRequest::SetRate(queue, None),
        Op::SetConcurrency => JobRequest::SetConcurrency(queue, Some(limit(fields)?)),
        Op::ClearConcurrency => JobRequest::SetConcurrency(queue, None),
        _ => JobRequest::Limits(queue),
    };
    call.submit(request);
    Ok(())
}

pub(super) fn reply_limits(req_id: &ReqId, limits: &JobLimits, out: &mut Outbound) {
    put_data(req_id, out, |map| {
        let mut map = map.map("limits");
        match limits.rate {
            None => map.nil("rateLimit"),
            Some(rate) => {
                let mut entry = map.map("rateLimit");
                entry.int("max", rate.max.into());
                entry.int("duration", to_i64(rate.per_ms));
                entry.end();
            }
        }
        let default_ttl = if limits.rate.is_some() { NO_EXPIRY } else { NO_RATE_LIMIT };
        map.int("rateLimitTtl", limits.rate_ends_in_ms.map_or(default_ttl, to_i64));
        map.int_or_nil("concurrencyLimit", limits.concurrency.map(i64::from));
        map.bool("maxed", limits.is_maxed);
        map.end();
    });
}

fn limit(fields: &Fields<'_>) -> Result<u32, CommandError> {
    let limit = fields.lenient_int("limit").ok_or("limit must be a finite number")?;
    u32::try_from(limit).ok().filter(|limit| *limit > 0).ok_or("limit must be at least 1".into())
}

fn rate(fields: &Fields<'_>) -> Result<JobRate, CommandError> {
    let duration_ms =
        |name: &str| fields.lenient_int(name).and_then(|ms| u64::try_from(ms).ok()).filter(|ms| *ms > 0);
    Ok(JobRate {
        max: limit(fields)?,
        per_ms: duration_ms("duration").unwrap_or(1000),
        until_ms: duration_ms("ttl").map(|ttl| now_ms().saturating_add(ttl)),
    })
}
