//! Stops the deliveries of a connection with automatic acks, and collects those that are on their way.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use framegate_broker::{ConnectionCommand, Effect, StoreRequest};
use futures_util::stream::StreamExt as _;

use super::Uplink;
use crate::connections::Registration;
use crate::driver::auto_ack::AutoAck;
use crate::driver::leasing::{self, Leasing};
use crate::driver::port::{BrokerConnection as _, Port};

impl<P: Port> Uplink<P> {
    fn stopper(&self) -> Option<Box<dyn Fn() + Send>> {
        self.current.as_ref()?.connection.delivery_stopper()
    }

    /// Lets a revocation stop the deliveries, if the connection has automatic acks.
    pub(super) fn register_stopper(&self) {
        if self.auto_ack.is_some() {
            self.registration.set_delivery_stopper(self.stopper());
        }
    }

    /// Notes whether a store request asks for deliveries with automatic acks.
    pub(in crate::driver) fn track_auto_ack(&mut self, request: &StoreRequest) {
        if AutoAck::is_requested_by_store(request) {
            if self.leasing == Leasing::DriverSettles {
                self.push(vec![leasing::lease_all()]);
            }
            let had_auto_ack = self.auto_ack.is_some();
            self.auto_ack.get_or_insert_with(AutoAck::start).is_requested = true;
            if !had_auto_ack {
                self.register_stopper();
            }
        }
    }

    /// Lets the unsubmitted requests of a connection that has ended publish while the server stops.
    pub(in crate::driver) fn allow_last_publishes(&mut self) {
        if let Some(current) = &mut self.current {
            current.connection.allow_last_publishes();
        }
    }

    /// Returns the registration if the broker acknowledges deliveries itself. Only those are lost in a panic.
    pub(in crate::driver) fn auto_ack_registration(&self) -> Option<&Registration> {
        self.has_broker_acks().then_some(&self.registration)
    }

    /// Lets the queued requests, which must be only a will, pass an alarm.
    pub(in crate::driver) fn admit_will(&mut self) {
        let bytes = self.waiting_bytes();
        if let Some(current) = &mut self.current {
            current.connection.admit_will(bytes);
        }
    }

    /// Returns whether the broker will report the last delivery.
    pub(in crate::driver) fn stop_deliveries(&self) -> bool {
        self.stopper().inspect(|stop| stop()).is_some()
    }

    /// Moves effects to the backlog, up to the last delivery. The delivery window limits their size.
    pub(in crate::driver) fn poll_last_delivery(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(current) = &mut self.current
            && let Some(mut effects) = ready!(current.effects.poll_next_unpin(cx))
        {
            let count = effects.len();
            effects.retain(|effect| !matches!(effect, Effect::Reply(ConnectionCommand::DRAINED, _)));
            let is_last = effects.len() < count;
            self.backlog.push_back(effects);
            if is_last {
                break;
            }
        }
        Poll::Ready(())
    }

    pub(in crate::driver) fn take_backlog(&mut self) -> VecDeque<Vec<Effect>> {
        std::mem::take(&mut self.backlog)
    }

    /// Returns whether the broker acknowledges some of the deliveries itself, so that a close cannot requeue them.
    pub(in crate::driver) fn has_broker_acks(&self) -> bool {
        self.leasing == Leasing::BySize
            && self.auto_ack.as_ref().is_some_and(|auto_ack| auto_ack.is_requested)
    }

    /// Returns whether the broker may have acknowledged deliveries that are not written yet. If only the session
    /// acknowledges, held acks mean that the output is still leased, so the broker requeues what is not written.
    pub(in crate::driver) fn is_output_acked(&self) -> bool {
        self.has_broker_acks() || self.auto_ack.as_ref().is_some_and(|auto_ack| auto_ack.held_acks.is_empty())
    }
}
