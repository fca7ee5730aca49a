//! RetryDlq with an offset, which lists a page of the DLQ, retries its jobs by id, and repeats.

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{DlqList, JobReply, JobRequest};

use super::{Call, InProgress, Pending, ReplyContext};
use crate::reply::ReqId;

/// The progress of the command.
pub(super) struct RangeRetry {
    /// The next page. Its offset stays the same, because retried jobs leave the DLQ.
    page: DlqList,
    retried: u64,
}

pub(super) fn start(call: &mut Call<'_, '_>, mut page: DlqList) {
    // A job that fails again in the meantime must not be retried twice.
    page.filter.until_ms = Some(page.filter.until_ms.unwrap_or(u64::MAX).min(now_ms()));
    let request = JobRequest::ListDlq(page.clone());
    call.submit_with(ReplyContext::Retry(Box::new(RangeRetry { page, retried: 0 })), request);
}

/// Submits the next step, or returns the command with its final reply. Other commands pass through.
pub(super) fn advance(
    in_progress: &mut InProgress,
    req_id: &ReqId,
    mut pending: Pending,
    reply: JobReply,
    out: &mut Outbound,
) -> Option<(Pending, JobReply)> {
    let ReplyContext::Retry(retry) = &mut pending.context else { return Some((pending, reply)) };
    let mut requests = Vec::new();
    match reply {
        JobReply::Jobs(jobs) => {
            retry.page.max = retry.page.max.saturating_sub(jobs.len() as u32);
            requests
                .extend(jobs.into_iter().map(|info| JobRequest::retry_dlq_job(info.job.queue, info.job.id)));
        }
        JobReply::Count(count) => {
            retry.retried += count + in_progress.take_batch_count();
            requests.extend((retry.page.max > 0).then(|| JobRequest::ListDlq(retry.page.clone())));
        }
        _ => {}
    }
    let total = JobReply::Count(retry.retried);
    let Some(last) = requests.pop() else { return Some((pending, total)) };
    for request in requests {
        in_progress.send(request, out);
    }
    in_progress.submit(req_id, pending, last, out);
    None
}
