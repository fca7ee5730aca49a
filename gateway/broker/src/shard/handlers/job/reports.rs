//! Applies the result or error that a queue's consumer sends with a settlement, so that it acts as a job worker.

use framegate_frame::{Frame, FrameKind, Limits, names};

use super::fail::fail_attempt;
use super::locks::settle_released;
use super::messages::convert_to_job;
use super::quota::admit_bytes;
use super::storage::update_job;
use crate::limits::JOB_TEXT_BYTES_MAX;
use crate::record::SeqSet;
use crate::shard::handlers::Shard;
use crate::shard::job::lifecycle::Failure;
use crate::types::error::BrokerError;
use crate::types::ids::QueueId;
use crate::types::job::JobReason;
use crate::types::job_report::JobReport;

/// Checks the size of a report, and charges it to the store's quota.
pub(crate) fn admit_report(shard: &mut Shard, report: &JobReport) -> Result<(), BrokerError> {
    let len = report.text().len();
    if len > JOB_TEXT_BYTES_MAX {
        return Err(BrokerError::Limit {
            what: "bytes of a job's result or error",
            max: JOB_TEXT_BYTES_MAX as u64,
        });
    }
    admit_bytes(shard, len)
}

/// Applies a report to messages that were just released. Returns those that the settlement must still handle.
pub(crate) fn apply_report(shard: &mut Shard, queue: QueueId, seqs: SeqSet, report: &JobReport) -> SeqSet {
    match report {
        JobReport::Result(json) => {
            store_result(shard, queue, &seqs, json);
            seqs
        }
        JobReport::Error(error) => fail(shard, queue, seqs, error),
    }
}

fn store_result(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, json: &str) {
    let attributes = [(names::DATACONTENTTYPE, "application/json")];
    let Ok(frame) = Frame::build(FrameKind::Event, attributes, json.as_bytes(), &Limits::GATEWAY) else {
        return;
    };
    let result = shard.ctx.shared.job_results.decode(&frame);
    for seq in seqs.iter() {
        // A reply to the job's address may have stored a result already.
        if let Some(entry) =
            shard.log.logged().jobs.at(queue, seq.0).filter(|entry| entry.job.result.is_none())
        {
            update_job(&mut shard.log, &entry, |job| job.result = Some(result.clone()));
        }
    }
}

/// Fails the attempts of jobs. A plain message in a job queue becomes a job, as it does for any other worker.
fn fail(shard: &mut Shard, queue: QueueId, seqs: SeqSet, error: &str) -> SeqSet {
    let state = shard.log.logged().queue(queue).filter(|state| state.id == queue);
    if state.is_some_and(|state| state.spec.properties.is_job_queue) {
        for seq in seqs.iter() {
            if !shard.log.logged().jobs.is_job(queue, seq.0) {
                convert_to_job(shard, (queue, seq));
            }
        }
    }
    settle_released(shard, queue, seqs, |shard, entry, attempt| {
        fail_attempt(shard, &entry, attempt, Failure::new(JobReason::Attempts, error));
    })
}
