//! Appending to and clearing job logs.

use std::sync::Arc;

use framegate_storage::Lsn;

use super::Answered;
use crate::limits::JOB_LOG_LINES_MAX;
use crate::record::Record;
use crate::shard::Shard;
use crate::types::error::BrokerError;
use crate::types::job::{JobId, JobLogLine};
use crate::types::name::Name;
use crate::types::request::{JobError, JobReply};

/// All logs together may use this fraction of `Limits::index_bytes_max`, so that they alone never block publishers.
const INDEX_DIVISOR: u64 = 4;

impl Shard {
    /// Appends a line, dropping the oldest one if the log is full.
    pub(super) fn job_log(&mut self, vhost: &Name, id: &JobId, level: u8, text: Arc<str>) -> Answered {
        let jobs = &self.durable.jobs;
        let ((queue, seq), _) = jobs.find(vhost, id).ok_or_else(|| JobError::Unknown(JobId::clone(id)))?;
        let max = self.shared.limits.index_bytes_max as u64 / INDEX_DIVISOR;
        if jobs.logs.bytes() + text.len() as u64 > max {
            return Err(BrokerError::Limit { what: "bytes of job logs", max });
        }
        let line = Some(JobLogLine { at_ms: self.now.wall_ms, level, text });
        let record = Record::JobLog { queue, seq, keep: JOB_LOG_LINES_MAX as u32 - 1, line };
        Ok((self.log(record, None, true).0, JobReply::Done))
    }

    /// Removes all but the newest `keep` lines.
    pub(super) fn clear_job_log(&mut self, vhost: &Name, id: &JobId, keep: u32) -> Answered {
        let Some(((queue, seq), _)) = self.durable.jobs.find(vhost, id) else {
            return Ok((Lsn(0), JobReply::Done));
        };
        Ok((self.log(Record::JobLog { queue, seq, keep, line: None }, None, true).0, JobReply::Done))
    }
}
