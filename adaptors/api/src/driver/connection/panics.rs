//! Ends the connection of a session that has panicked, without calling that session again.
//!
//! With automatic acks, the deliveries that it has encoded are still written. The broker has already removed the
//! others, so they are logged and counted.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use framegate_broker::{Effect, Reply};

use super::Connection;
use super::ending::{Cause, Ending};
use crate::connections::Registration;
use crate::driver::leasing::Leasing;
use crate::driver::lifecycle::Phase;
use crate::driver::port::Port;
use crate::driver::transport::Transport;
use crate::session::outbound::Outbound;
use crate::session::{Session, SessionError};

/// Returns the number of messages in `effect` that the broker may have acknowledged. It is too high if the connection
/// also has a consumer that acknowledges by position.
fn count_acked(effect: &Effect) -> usize {
    match effect {
        Effect::Delivery(delivery) => usize::from(delivery.token.is_none()),
        Effect::Reply(_, Ok(Reply::Fetched { messages, .. })) => {
            messages.iter().filter(|message| message.token.is_none()).count()
        }
        _ => 0,
    }
}

/// Reports the acknowledged messages in `effects` as lost, together with `earlier` others.
#[cold]
pub(super) fn report_lost(
    earlier: usize,
    effects: &mut dyn Iterator<Item = Effect>,
    registration: &Registration,
) {
    let mut count = earlier;
    for effect in effects {
        count += count_acked(&effect);
    }
    registration.report_lost_deliveries(count);
}

/// Passes an effect to the session. A panic discards the `rest` of its batch, which is reported first if there is a
/// `registration`. Without automatic acks nothing is lost, so none is needed.
#[inline]
pub(super) fn pass_effect(
    session: &mut dyn Session,
    out: &mut Outbound,
    effect: Effect,
    rest: &mut dyn Iterator<Item = Effect>,
    registration: Option<&Registration>,
    leasing: Leasing,
) -> Result<(), SessionError> {
    let acked = count_acked(&effect);
    match catch_unwind(AssertUnwindSafe(|| leasing.pass_effect(session, effect, out))) {
        Ok(result) => {
            out.mark_complete();
            result
        }
        Err(panic) => {
            if let Some(registration) = registration {
                report_lost(acked, rest, registration);
            }
            resume_unwind(panic)
        }
    }
}

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Leaves the registry. Returns whether the connection must be polled until it has closed.
    pub(in crate::driver) fn on_panic(&mut self, message: &str) -> bool {
        let connection = self.uplink.registration.handle().id().0;
        tracing::error!(
            connection,
            panic = message,
            "connection closed: its session panicked; its unacknowledged messages are requeued; report this as a bug"
        );
        self.uplink.registration.end("the session panicked", false);
        if self.uplink.auto_ack.is_none() {
            return false;
        }
        self.out.discard_incomplete();
        self.enqueue_output();
        self.feeds.end_all();
        self.uplink.cancel_login();
        self.uplink.store.cancel_reads();
        self.phase = Phase::Ending;
        self.ending = Some(Ending::new(Cause::Panic));
        true
    }
}
