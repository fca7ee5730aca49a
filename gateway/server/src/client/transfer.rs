//! `framegate move`: moves messages between two queues of a vhost.

use clap::Args;
use framegate_management::Queue;
use indicatif::{ProgressBar, ProgressFinish};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::VhostTarget;
use super::admin::{Admin, path, without_nulls};
use super::output::{counted, escape};
use super::reply::decode;
use crate::exit::{Exit, FatalError};

/// Messages per request, few enough to finish within the server's request timeout.
const BATCH_MAX: u64 = 1000;

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// Queue to take the messages from.
    source: String,
    /// Queue that receives them [default: for each dead letter, the queue that it came from].
    #[arg(value_name = "TARGET")]
    destination: Option<String>,
    /// Move only this message, by the number that `framegate peek` shows.
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["count", "origin"])]
    message: Option<u64>,
    /// Move at most N messages [default: those that are ready or parked now].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Move only the dead letters that came from this queue.
    #[arg(long, value_name = "QUEUE")]
    origin: Option<String>,
    #[command(flatten)]
    target: VhostTarget,
}

/// The outcome of one request.
#[derive(Default, Serialize, Deserialize)]
struct Batch {
    moved: u64,
    stopped_by: Option<String>,
}

pub(super) fn move_messages(args: &MoveArgs) -> Result<Exit, FatalError> {
    let MoveArgs { source, destination, message, count, origin, target } = args;
    let admin = Admin::for_vhost(target)?;
    if let Some(seq) = message {
        return move_one(&admin, source, *seq, destination.as_deref());
    }
    let destination = destination.as_deref().or(origin.as_deref());
    // A fixed total ends the loop even if the messages return to the source as dead letters.
    let queue: Queue = decode(&admin.get(&path(&["queues", source]))?)?;
    let movable = queue.ready + queue.parked;
    // An empty source still gets one request, which validates the target.
    let total = movable.min(count.unwrap_or(u64::MAX)).max(1);
    let progress = ProgressBar::new(total).with_finish(ProgressFinish::AndClear);
    let mut moved = 0;
    while moved < total {
        let wanted = (total - moved).min(BATCH_MAX);
        let body = without_nulls(json!({ "target": destination, "origin": origin, "count": wanted }));
        let response =
            admin.post(&path(&["queues", source, "move"]), &body).map_err(|error| match moved {
                0 => error,
                _ => {
                    FatalError::failed(format!("{}; at least {moved} were moved before that", error.message))
                }
            })?;
        let Batch { moved: batch, stopped_by } = decode(&response)?;
        moved += batch;
        if let Some(reason) = &stopped_by {
            let moved = counted(moved, "message");
            return Err(FatalError::failed(format!("stopped after moving {moved}: {}", escape(reason))));
        }
        // If only dead letters move, a short batch means that the server has examined every message.
        if batch == 0 || ((origin.is_some() || destination.is_none()) && batch < wanted) {
            break;
        }
        progress.set_position(moved);
    }
    drop(progress);
    let destination = destination.map_or_else(|| "their queues".to_owned(), |queue| format!("{queue:?}"));
    let summary = format!("moved {} from {source:?} to {destination}", counted(moved, "message"));
    admin.report(&json!({ "moved": moved }), summary)
}

/// The queue to which one message was moved.
#[derive(Default, Serialize, Deserialize)]
struct MovedOne {
    target: String,
}

fn move_one(admin: &Admin, source: &str, seq: u64, target: Option<&str>) -> Result<Exit, FatalError> {
    let route = path(&["queues", source, "messages", &seq.to_string(), "move"]);
    let response = admin.post(&route, &without_nulls(json!({ "target": target })))?;
    admin.show(&response, |MovedOne { target }| {
        vec![format!("moved message {seq} from {source:?} to {target:?}")]
    })
}
