//! Limits the output to a UDP peer by its input.
//!
//! A source address can be forged, so a server that sends more than it receives multiplies an attack on that address.
//! A packet is checked when it ends, so that its session learns at once that it will not be sent.

use std::sync::Arc;

use framegate_broker::BrokerError;

use super::{Chunk, Outbound};
use crate::connections::Endpoint;
use crate::driver::{DATAGRAM_BYTES_MAX, DriverMetrics, DropReason};

#[derive(Debug)]
pub(super) struct Allowance {
    /// What may still be sent.
    bytes: usize,
    amplification_max: u16,
    endpoint: Endpoint,
    metrics: Arc<DriverMetrics>,
}

impl Outbound {
    /// Creates an `Outbound` whose packets are datagrams to the peer of `endpoint`.
    pub(crate) fn for_datagrams(
        endpoint: Endpoint,
        amplification_max: u16,
        metrics: Arc<DriverMetrics>,
    ) -> Self {
        let mut out = Self::default();
        out.extras.get_or_insert_default().allowance =
            Some(Box::new(Allowance { bytes: 0, amplification_max, endpoint, metrics }));
        out
    }

    /// Adds the allowance for a received datagram.
    pub(crate) fn add_allowance(&mut self, received_bytes: usize) {
        if let Some(allowance) = self.extras.as_mut().and_then(|extras| extras.allowance.as_mut()) {
            let added = received_bytes.saturating_mul(allowance.amplification_max.into());
            allowance.bytes = allowance.bytes.saturating_add(added);
        }
    }

    /// Charges the chunks after the last packet to the allowance, if there is one, or else removes them.
    pub(super) fn charge_datagram(&mut self) {
        let Some(allowance) = self.extras.as_mut().and_then(|extras| extras.allowance.as_mut()) else {
            return;
        };
        let lengths = self.chunks.iter().rev().map_while(|chunk| match chunk {
            Chunk::Bytes(bytes) => Some(bytes.len()),
            Chunk::EndPacket => None,
        });
        let (count, bytes) = lengths.fold((0, 0), |(count, sum), len| (count + 1, sum + len));
        let (reason, what, max) = if bytes > DATAGRAM_BYTES_MAX {
            (DropReason::TooLarge, "bytes in a datagram to a UDP peer", DATAGRAM_BYTES_MAX as u64)
        } else if bytes > allowance.bytes {
            let what = "bytes to a UDP peer for each byte from it (udp.amplification_max)";
            (DropReason::Amplification, what, u64::from(allowance.amplification_max))
        } else {
            allowance.bytes -= bytes;
            return;
        };
        let Endpoint { listener, peer, .. } = allowance.endpoint;
        allowance.metrics.datagram_drops.record(listener, Some(peer), reason, 1);
        self.chunks.truncate(self.chunks.len() - count);
        self.chunk_bytes -= bytes;
        self.report_refusal(&BrokerError::Limit { what, max });
    }
}
