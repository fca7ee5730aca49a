//! Reads who owns the stream, and writes the claim that replaces that owner.
//!
//! A claim is a message that names the owner, and its sequence is that owner's epoch. The tail is the last
//! message of the stream.

use std::time::Duration;

use bytes::Bytes;
use framegate_storage::{Epoch, Generation, Lsn, Owner, StoreError};
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};

use crate::Result;
use crate::format::{ClaimBody, Header, HeartbeatBody, Message, subject, to_json};
use crate::publish::Publish;
use crate::replicas::{Answer, Query};
use crate::stream::{POLL_TIMEOUT, Stream};

/// Reads the current owner, without retrying. The stream's NATS leader answers, unless its copy is damaged.
pub(crate) fn owner(stream: &Stream) -> Result<Owner> {
    let mut owner = Owner::default();
    owner.tail = stream.tail(POLL_TIMEOUT)?;
    let heartbeat = match stream.ask_leader(Query::Last(subject::HEARTBEAT))? {
        Answer::Intact(message) => Some((message.header, stream.parse::<HeartbeatBody>(&message)?)),
        // At worst, this hides a release, and the lease has to expire.
        Answer::Missing | Answer::Damaged(..) => None,
    };
    if owner.tail == 0 {
        owner.released = true;
        return Ok(owner);
    }
    // The claim is read last, so that a release is never paired with the tail of a later owner.
    let Some((header, claim)) = newest(stream)? else {
        // Every replica has lost the claim, but its owner may be alive. The next claim repairs this.
        owner.epoch = stream.known_epoch();
        owner.lease = stream.options.lease;
        return Ok(owner);
    };
    owner.node = claim.node;
    owner.address = claim.address;
    owner.epoch = header.epoch;
    owner.config_digest = claim.config_digest;
    owner.settings = claim.settings;
    owner.lease = Duration::from_millis(claim.lease_ms);
    owner.tail = owner.tail.max(header.sequence);
    // A release is the last message of its owner, so one that precedes the tail has been superseded.
    if let Some((header, heartbeat)) = heartbeat
        && header.epoch == owner.epoch
        && header.sequence >= owner.tail
    {
        owner.tail = header.sequence;
        owner.released = heartbeat.released;
        owner.successor = heartbeat.successor;
    }
    Ok(owner)
}

/// Reads the newest claim. One that is older than any message that was read comes from a damaged replica.
pub(crate) fn newest(stream: &Stream) -> Result<Option<(Header, ClaimBody)>> {
    let epoch = stream.known_epoch();
    let is_newest = |message: &Message| message.header.epoch >= epoch;
    let found = stream.find(Query::Last(subject::CLAIM), &is_newest)?;
    match found.message.as_ref().filter(|message| is_newest(message)) {
        Some(message) => Ok(Some((message.header, stream.parse(message)?))),
        None => found.check_complete(stream).map(|()| None),
    }
}

/// Returns whether the owner is alive but waiting for space. A takeover would not help: the small claim might
/// still fit, but the new owner would then stall too.
pub(crate) fn is_owner_waiting_for_space(stream: &Stream) -> bool {
    stream.connection.request(stream.options.subject(subject::FULL), Bytes::new(), POLL_TIMEOUT).is_ok()
}

/// Returns the header of the last message, or that of a new log if the stream is unused.
pub(crate) fn read_tail(stream: &Stream) -> Result<Header> {
    stream.retry().run(|| match stream.tail(POLL_TIMEOUT)? {
        0 => Ok(new_log(Generation(random()), Lsn(1))),
        tail => stream.last_header(tail),
    })
}

/// Returns the header of an empty log whose first record will be `next`.
pub(crate) fn new_log(generation: Generation, next: Lsn) -> Header {
    Header { generation, next: next.max(Lsn(1)), clean: true, ..Header::default() }
}

/// Writes a claim directly after `tail` and returns its header, unless another message got there first.
pub(crate) fn write(stream: &Stream, tail: Header) -> Result<Option<Header>> {
    let sequence = tail.sequence + 1;
    let header = Header { sequence, epoch: Epoch(sequence), continued: 0, ..tail };
    let body = ClaimBody {
        node: stream.options.node.clone(),
        address: stream.options.address.clone(),
        config_digest: stream.options.config_digest.clone(),
        settings: stream.options.settings.clone(),
        lease_ms: stream.options.lease.as_millis() as u64,
        nonce: random(),
    };
    let claim = Message { header, body: to_json(&body) };
    let mut publish = Publish::new(stream, subject::CLAIM, header, std::slice::from_ref(&claim.body));
    match stream.retry().run(|| publish.attempt()) {
        Ok(()) => stream.check_history(&claim).map(|()| Some(header)),
        Err(StoreError::Fenced { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn random() -> u64 {
    SmallRng::from_os_rng().next_u64()
}
