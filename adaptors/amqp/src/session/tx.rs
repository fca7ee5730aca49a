//! Transactions. Publishes and settlements are buffered in the session until `tx.commit`.
//!
//! As in RabbitMQ, the bindings at the time of a publish decide where its message goes.

use std::collections::HashSet;

use framegate_adaptor_api::session::{Held, Outbound};
use framegate_broker::{BrokerError, ConsumerId, Define, Lease, Name, Outcome, Publish, Request, Settle};

use super::channel::{Channel, Mode};
use super::connection::ConnectionState;
use super::pending::{Continuation, LocalReply};
use crate::codec::{Method, MethodId};
use crate::failure::{Code, Failure};
use crate::limits::{TX_BYTES_MAX, TX_PARTS_MAX};

/// The memory of a buffered settlement, with its entry in `Tx::settled`.
const SETTLE_BYTES: usize = 2 * (size_of::<Part>() + size_of::<u64>());

/// An open transaction.
#[derive(Debug, Default)]
pub(super) struct Tx {
    parts: Vec<Part>,
    bytes: usize,
    held: Held,
    /// Tags settled individually.
    settled: HashSet<u64>,
    /// The highest tag settled with `multiple`.
    settled_upto: u64,
}

/// The combined size of a connection's open transactions.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TxUsage {
    parts: usize,
    bytes: usize,
}

/// One buffered operation of a transaction.
#[derive(Debug)]
pub(super) enum Part {
    Publish(Box<Publish>),
    Settle { tag: u64, multiple: bool, outcome: Outcome },
}

impl Tx {
    fn add(
        &mut self,
        usage: &mut TxUsage,
        mut part: Part,
        bytes: usize,
        method: MethodId,
        out: &Outbound,
    ) -> Result<(), Failure> {
        if usage.parts >= TX_PARTS_MAX || usage.bytes + bytes > TX_BYTES_MAX {
            let text = format!(
                "the transactions of a connection hold at most {TX_PARTS_MAX} parts and {TX_BYTES_MAX} bytes"
            );
            return Err(Failure::new(Code::ResourceError, method, text));
        }
        let held = match &mut part {
            Part::Publish(publish) => out.hold_routed(&mut self.held, publish),
            Part::Settle { .. } => out.hold(&mut self.held, SETTLE_BYTES),
        };
        held.map_err(|error| match &error {
            BrokerError::Forbidden { vhost, .. } => Failure::from_broker(error.clone(), method, vhost),
            BrokerError::Limit { .. } => Failure::new(Code::ResourceError, method, error.to_string()),
            // The remaining errors name no vhost.
            _ => Failure::from_broker(error.clone(), method, &Name::default()),
        })?;
        usage.parts += 1;
        usage.bytes += bytes;
        self.bytes += bytes;
        self.parts.push(part);
        Ok(())
    }

    /// Empties the transaction and releases its share of `usage`.
    pub(super) fn take(&mut self, usage: &mut TxUsage) -> Vec<Part> {
        let Self { parts, bytes, .. } = std::mem::take(self);
        usage.parts -= parts.len();
        usage.bytes -= bytes;
        parts
    }

    /// Whether the transaction settles this delivery.
    pub(super) fn has_settled(&self, tag: u64) -> bool {
        tag <= self.settled_upto || self.settled.contains(&tag)
    }

    /// Settles every delivery so far, but none that arrives between now and the commit.
    pub(super) fn settle_all(
        &mut self,
        usage: &mut TxUsage,
        last_tag: u64,
        outcome: Outcome,
        method: MethodId,
        out: &Outbound,
    ) -> Result<(), Failure> {
        if last_tag <= self.settled_upto {
            return Ok(());
        }
        self.settle(usage, (last_tag, true), outcome, method, out)
    }

    /// Buffers the settlement of an outstanding tag. Fails if the transaction already settles it.
    pub(super) fn settle(
        &mut self,
        usage: &mut TxUsage,
        (tag, multiple): (u64, bool),
        outcome: Outcome,
        method: MethodId,
        out: &Outbound,
    ) -> Result<(), Failure> {
        let is_covered = tag <= self.settled_upto;
        if is_covered || (!multiple && self.settled.contains(&tag)) {
            return Err(Failure::precondition(method, format!("unknown delivery tag {tag}")));
        }
        self.add(usage, Part::Settle { tag, multiple, outcome }, 0, method, out)?;
        match multiple {
            true => self.settled_upto = self.settled_upto.max(tag),
            false => drop(self.settled.insert(tag)),
        }
        Ok(())
    }
}

impl Channel {
    /// Buffers a publish, and checks immediately that it is permitted and that its exchange exists.
    pub(super) fn publish_in_tx(
        &mut self,
        connection: &mut ConnectionState,
        publish: Publish,
        method: MethodId,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let exchange: Name = publish.exchange.clone();
        let bytes = publish.frame.as_bytes().len();
        if let Mode::Tx(tx) = &mut self.mode {
            tx.add(&mut connection.tx_usage, Part::Publish(Box::new(publish)), bytes, method, out)?;
        }
        if !exchange.is_empty() && self.checked_exchange.as_ref() != Some(&exchange) {
            self.checked_exchange = Some(exchange.clone());
            let request = Request::Define(Define::ExchangePassive(exchange));
            self.request(
                connection,
                method,
                Continuation::Plain { ok: None, ignore_not_found: false },
                request,
                out,
            );
        }
        Ok(())
    }

    /// Handles a method of the `tx` class.
    pub(super) fn tx(
        &mut self,
        connection: &mut ConnectionState,
        method: Method<'_>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let id = method.id();
        if let Method::TxSelect {} = method {
            match self.mode {
                Mode::Confirm { .. } => {
                    return Err(Failure::precondition(id, "cannot switch from confirm to tx mode"));
                }
                Mode::Plain => self.mode = Mode::Tx(Box::default()),
                Mode::Tx(_) => {}
            }
            self.reply(LocalReply::Send(Method::TxSelectOk {}), out);
            return Ok(());
        }
        let Mode::Tx(tx) = &mut self.mode else {
            return Err(Failure::precondition(id, "channel is not transactional"));
        };
        let parts = tx.take(&mut connection.tx_usage);
        if let Method::TxRollback {} = method {
            self.reply(LocalReply::Send(Method::TxRollbackOk {}), out);
            return Ok(());
        }
        let (requests, holders) = self.commit(connection, parts, out);
        if requests.is_empty() {
            self.reply(LocalReply::Send(Method::TxCommitOk {}), out);
        } else {
            self.request(connection, id, Continuation::Committed(holders), Request::Atomic(requests), out);
        }
        Ok(())
    }

    /// Builds the atomic batch of requests, and lists the consumers that it settles for. Stream deliveries are settled locally.
    fn commit(
        &mut self,
        connection: &mut ConnectionState,
        parts: Vec<Part>,
        out: &mut Outbound,
    ) -> (Vec<Request>, Vec<ConsumerId>) {
        let mut requests = Vec::with_capacity(parts.len());
        let mut holders = Vec::new();
        for part in parts {
            let (tag, multiple, outcome) = match part {
                Part::Publish(publish) => {
                    requests.push(Request::Publish(*publish));
                    continue;
                }
                Part::Settle { tag, multiple, outcome } => (tag, multiple, outcome),
            };
            let deliveries = match (tag, multiple) {
                (tag, true) => self.unacked.take_upto(tag).unwrap_or_default(),
                (tag, false) => {
                    self.unacked.take(tag).map(|(owner, seq)| vec![(owner, vec![seq])]).unwrap_or_default()
                }
            };
            for (consumer, seqs) in deliveries {
                if connection.is_stream(consumer) {
                    connection.settle(self.number, consumer, (outcome, None), seqs, out);
                    continue;
                }
                if !holders.contains(&consumer) {
                    holders.push(consumer);
                }
                let lease = Lease::Positions(consumer, seqs);
                requests.push(Request::Settle(Settle::new(lease, outcome)));
            }
        }
        (requests, holders)
    }

    /// Answers a commit. After a failure, it requeues the deliveries of `basic.get` and of cancelled consumers, which
    /// the closing channel no longer lists.
    pub(super) fn on_committed(
        &mut self,
        connection: &mut ConnectionState,
        holders: Vec<ConsumerId>,
        result: Result<(), Failure>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        if result.is_ok() {
            self.put(&Method::TxCommitOk {}, out);
            return result;
        }
        for consumer in holders {
            if !self.consumers.contains(&consumer) {
                connection.request(self.number, Request::Recover(Some(consumer)), out);
            }
        }
        result
    }
}
