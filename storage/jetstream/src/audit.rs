//! Notices that data of the log was removed from outside, by a purge or by a limit such as `max_age`.
//!
//! NATS accepts further writes after a purge, and always removes the oldest messages of a subject first. So the
//! owner watches the first message of each subject that it needs. The leader's state only raises a suspicion:
//! a message is lost once every replica lacks it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use framegate_storage::{Lsn, Pos, StoreError};
use serde_json::json;

use crate::format::{Header, Message, SnapshotBody, first_lsn, sequence_of, subject, to_json};
use crate::replicas::{Answer, Query};
use crate::retry::pause;
use crate::stream::{POLL_TIMEOUT, Stream, parse_reply};
use crate::writer::Writer;
use crate::{Result, claim, snapshots};

const INTERVAL: Duration = Duration::from_secs(1);
/// A replica that has just become the leader may not have applied the newest messages yet.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(250);
/// Purges are not fenced, so those of the previous owner may arrive for some time after a claim.
const LATE_PURGE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Needed {
    Claim,
    Extent,
    Snapshot,
}

/// What the leader reported about a watched message.
#[derive(Clone, Copy)]
struct Seen {
    /// The number of messages on its subject.
    count: u64,
    is_before_start: bool,
}

struct Audit {
    started: Instant,
    /// The newest snapshot, and the sequence of its commit.
    snapshot: Option<(u64, SnapshotBody)>,
    /// The last report that turned out to be harmless, by sequence.
    seen: HashMap<u64, Seen>,
}

/// Starts a thread that fails `writer` when data that it needs is gone. The thread ends with the claim.
pub(crate) fn start(writer: &Arc<Writer>) -> std::io::Result<()> {
    let writer = Arc::downgrade(writer);
    std::thread::Builder::new().name("jetstream-audit".to_owned()).spawn(move || run(&writer)).map(drop)
}

fn run(writer: &Weak<Writer>) {
    let mut audit = Audit { started: Instant::now(), snapshot: None, seen: HashMap::new() };
    loop {
        pause(INTERVAL);
        let Some(writer) = writer.upgrade().filter(|writer| writer.check().is_ok()) else { return };
        match audit.find_loss(&writer) {
            Ok(Some(sequence)) => writer.fail(purged(writer.stream(), format_args!("message {sequence}"))),
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "cannot check the stream for a purge"),
        }
    }
}

impl Audit {
    /// Returns the sequence of a needed message that no replica has.
    fn find_loss(&mut self, writer: &Writer) -> Result<Option<u64>> {
        let stream = writer.stream();
        // Listed before the request, so that the reply covers all of them.
        let mut watched = vec![(Needed::Claim, subject::CLAIM.to_owned(), writer.epoch().0)];
        let extents = writer.extents().retained();
        watched.extend(extents.into_iter().map(|first| (Needed::Extent, subject::log(first), first)));
        if let Some((sequence, commit)) = self.snapshot {
            watched.push((Needed::Snapshot, subject::part(commit.upto), commit.first));
            watched.push((Needed::Snapshot, subject::SNAPSHOT.to_owned(), sequence));
        }
        let request = to_json(&json!({ "subjects_filter": stream.options.subject(">") }));
        let reply = stream.connection.request(stream.api_subject("STREAM.INFO"), request, POLL_TIMEOUT);
        let info = parse_reply(reply).map_err(|error| stream.unavailable(error.description))?;
        let state = &info["state"];
        let count = |suffix: &str| state["subjects"][stream.options.subject(suffix)].as_u64().unwrap_or(0);
        let start = state["first_seq"].as_u64().unwrap_or(0);
        let mut seen = HashMap::new();
        for (needed, suffix, sequence) in watched {
            let now = Seen { count: count(&suffix), is_before_start: sequence < start };
            let before = self.seen.get(&sequence).unwrap_or(&Seen { count: 1, is_before_start: false });
            let is_suspect = now.count < before.count || (now.is_before_start && !before.is_before_start);
            if is_suspect && self.is_lost(writer, needed, sequence)? {
                return Ok(Some(sequence));
            }
            seen.insert(sequence, now);
        }
        self.seen = seen;
        if count(subject::SNAPSHOT) > 0
            && let Answer::Intact(message) = stream.ask_leader(Query::Last(subject::SNAPSHOT))?
            && self.snapshot.is_none_or(|(sequence, _)| sequence < message.header.sequence)
        {
            self.snapshot = Some((message.header.sequence, stream.parse(&message)?));
        }
        Ok(None)
    }

    /// Returns whether the message is gone, and no owner can have removed it. An owner's reason to purge
    /// precedes the purge, so the reasons are read last.
    fn is_lost(&self, writer: &Writer, needed: Needed, sequence: u64) -> Result<bool> {
        let stream = writer.stream();
        let epoch = writer.epoch();
        if !is_gone(stream, sequence)? {
            return Ok(false);
        }
        let newest = snapshots::retained(stream)?.pop();
        let is_needed = match needed {
            Needed::Claim => true,
            Needed::Snapshot => newest.is_none_or(|newest| newest.first <= sequence),
            Needed::Extent => {
                let is_inherited = sequence < epoch.0 && self.started.elapsed() < LATE_PURGE_MAX;
                let replay_from = Pos(newest.map_or(0, |newest| newest.replay_from));
                writer.extents().is_needed(sequence, replay_from, is_inherited)
            }
        };
        // This raises the known epoch if the shard has a new owner.
        claim::newest(stream)?;
        Ok(is_needed && stream.known_epoch() <= epoch)
    }
}

/// Fails if the log that ends with `tail` can no longer be replayed. A standby has replayed it already, and would
/// not notice. A check that is inconclusive does not delay a takeover.
pub(crate) fn check_replayable(stream: &Stream, tail: &Header) -> Result<()> {
    match missing_start(stream, tail) {
        // If the log has grown, its owner may have purged the message, and the claim fails anyway.
        Ok(Some(what)) if stream.tail(POLL_TIMEOUT)? == tail.sequence => Err(purged(stream, what)),
        _ => Ok(()),
    }
}

/// Describes what is missing of the open extent, or of the place where a replay starts.
fn missing_start(stream: &Stream, tail: &Header) -> Result<Option<String>> {
    if tail.extent == 0 || tail.adopting {
        return Ok(None);
    }
    if is_gone(stream, tail.extent)? {
        return Ok(Some(format!("message {}", tail.extent)));
    }
    let is_usable = |commit: &SnapshotBody| -> Result<bool> {
        let replay_from = sequence_of(Pos(commit.replay_from));
        Ok(!is_gone(stream, commit.first)? && (replay_from == 0 || !is_gone(stream, replay_from)?))
    };
    if let Answer::Intact(message) = stream.ask_leader(Query::Last(subject::SNAPSHOT))?
        && is_usable(&stream.parse(&message)?)?
    {
        return Ok(None);
    }
    let is_start =
        |message: &Message| message.header.continued == 0 && first_lsn(&message.body) == Some(Lsn(1));
    let found = stream.find(Query::Next(subject::LOGS, 1), &is_start)?;
    if found.message.as_ref().is_some_and(is_start) {
        return Ok(None);
    }
    found.check_complete(stream)?;
    for commit in snapshots::retained(stream)? {
        if is_usable(&commit)? {
            return Ok(None);
        }
    }
    Ok(Some("the start of the log".to_owned()))
}

/// Returns whether every replica lacks a message that was stored, twice in a row.
fn is_gone(stream: &Stream, sequence: u64) -> Result<bool> {
    let is_missing = || -> Result<bool> {
        let found = stream.find(Query::At(sequence), &|_| true)?;
        if found.message.is_some() { Ok(false) } else { found.check_complete(stream).map(|()| true) }
    };
    if !is_missing()? {
        return Ok(false);
    }
    pause(CONFIRMATION_DELAY);
    is_missing()
}

fn purged(stream: &Stream, what: impl std::fmt::Display) -> StoreError {
    stream.corrupt(format_args!("the stream was purged, or a limit removed messages: no replica has {what}"))
}
