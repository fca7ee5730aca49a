//! Handles `basic.ack`, `basic.nack`, `basic.reject` and `basic.recover`.

use std::collections::BTreeMap;

use framegate_adaptor_api::Outbound;
use framegate_broker::{Outcome, SettleVerb};

use super::channel::{Channel, Mode};
use super::connection::ConnectionState;
use super::pending::LocalReply;
use crate::codec::{Method, MethodId};
use crate::failure::Failure;

const REQUEUE: Outcome = Outcome::Requeue { delay_ms: 0 };

impl Channel {
    pub(super) fn settle(
        &mut self,
        connection: &mut ConnectionState,
        method: Method<'_>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let id = method.id();
        let outcome = |requeue| if requeue { REQUEUE } else { Outcome::Reject };
        match method {
            Method::BasicAck { delivery_tag, multiple } => self.settle_tag(
                connection,
                (delivery_tag, multiple),
                (Outcome::Ack, SettleVerb::Ack),
                id,
                out,
            ),
            Method::BasicNack { delivery_tag, multiple, requeue } => self.settle_tag(
                connection,
                (delivery_tag, multiple),
                (outcome(requeue), SettleVerb::Nack),
                id,
                out,
            ),
            Method::BasicReject { delivery_tag, requeue } => self.settle_tag(
                connection,
                (delivery_tag, false),
                (outcome(requeue), SettleVerb::Reject),
                id,
                out,
            ),
            Method::BasicRecover { requeue: false } | Method::BasicRecoverAsync { requeue: false } => {
                Err(Failure::not_implemented(id, "requeue=false"))
            }
            Method::BasicRecover { .. } => {
                self.requeue_all(connection, out);
                self.reply(LocalReply::Send(Method::BasicRecoverOk {}), out);
                Ok(())
            }
            Method::BasicRecoverAsync { .. } => {
                self.requeue_all(connection, out);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn requeue_all(&mut self, connection: &mut ConnectionState, out: &mut Outbound) {
        // Deliveries settled in the open transaction wait for its commit or rollback.
        let is_open = |tag: &u64| !matches!(&self.mode, Mode::Tx(tx) if tx.has_settled(*tag));
        let tags: Vec<u64> = self.unacked.holders().map(|(tag, _)| tag).filter(is_open).collect();
        let mut by_consumer: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (consumer, seq) in tags.into_iter().filter_map(|tag| self.unacked.take(tag).ok()) {
            by_consumer.entry(consumer).or_default().push(seq);
        }
        for (consumer, seqs) in by_consumer {
            connection.settle(self.number, consumer, (REQUEUE, None), seqs, out);
        }
    }

    fn settle_tag(
        &mut self,
        connection: &mut ConnectionState,
        (tag, multiple): (u64, bool),
        (outcome, verb): (Outcome, SettleVerb),
        method: MethodId,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let unknown = |_| Failure::precondition(method, format!("unknown delivery tag {tag}"));
        if let Mode::Tx(tx) = &mut self.mode {
            match (tag, multiple) {
                (0, true) => {
                    return tx.settle_all(
                        &mut connection.tx_usage,
                        self.unacked.last_tag(),
                        outcome,
                        method,
                        out,
                    );
                }
                (tag, true) if tag <= self.unacked.last_tag() && !self.unacked.is_empty() => {}
                (tag, _) => drop(self.unacked.get(tag).map_err(unknown)?),
            }
            return tx.settle(&mut connection.tx_usage, (tag, multiple), outcome, method, out);
        }
        if !multiple {
            let (consumer, seq) = self.unacked.take(tag).map_err(unknown)?;
            connection.settle(self.number, consumer, (outcome, Some(verb)), [seq], out);
            return Ok(());
        }
        let deliveries =
            if tag == 0 { self.unacked.take_all() } else { self.unacked.take_upto(tag).map_err(unknown)? };
        for (consumer, seqs) in deliveries {
            connection.settle(self.number, consumer, (outcome, Some(verb)), seqs, out);
        }
        Ok(())
    }
}
