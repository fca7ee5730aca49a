//! Replies to job requests.

use crate::shard::handlers::{Shard, reply};
use crate::shard::ids::AnswerTo;
use crate::types::error::BrokerError;
use crate::types::request::{JobReply, Reply};

pub(super) type JobResult = Result<JobReply, BrokerError>;

pub(super) fn respond(shard: &mut Shard, to: AnswerTo, reply: JobReply) {
    reply::gated(shard, to, Ok(Reply::Job(reply)));
}

pub(super) fn send_error(shard: &mut Shard, to: AnswerTo, error: impl Into<BrokerError>) {
    reply::gated(shard, to, Err(error.into()));
}
