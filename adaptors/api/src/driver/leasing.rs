//! Keeps the messages of an auto-ack consumer in the broker until its session has written them.

use framegate_broker::{
    ConnectionOptions, Delivery, Effect, Lease, Outcome, Reply, Request, RequestId, Settle,
};

use crate::session::outbound::Outbound;
use crate::session::{Session, SessionError};

/// The id of the driver's own requests. It is random, so that it differs from the ids of every session.
const OWN_REQUEST: RequestId = RequestId(0x6c1f_a40b_e297_53d8);

/// Which deliveries the broker leases despite automatic acks, and who settles them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Leasing {
    /// All are leased, and the driver settles them.
    DriverSettles,
    /// All are leased, and the session settles them.
    SessionSettles,
    /// Only those above the session's safe size are leased, and the session settles them.
    BySize,
}

impl Leasing {
    pub(super) fn of(session: &dyn Session) -> Self {
        match session.safe_delivery_size() {
            None if !session.takes_acked_deliveries() => Self::DriverSettles,
            Some((0, 0)) => Self::SessionSettles,
            _ => Self::BySize,
        }
    }

    /// Passes an effect to the session, and settles its deliveries if the driver has to.
    #[inline]
    pub(super) fn pass_effect(
        self,
        session: &mut dyn Session,
        effect: Effect,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if self != Self::DriverSettles {
            return session.effect(effect, out);
        }
        let deliveries: &[Delivery] = match &effect {
            // The lease had already ended, because the session settled it or the queue was deleted.
            Effect::Reply(OWN_REQUEST, _) => return Ok(()),
            Effect::Delivery(delivery) => std::slice::from_ref(delivery),
            Effect::Reply(_, Ok(Reply::Fetched { messages, .. })) => messages,
            _ => &[],
        };
        let tokens = deliveries.iter().filter_map(|delivery| delivery.token);
        let leases: Vec<_> = tokens.filter(|token| token.is_for_auto_ack()).map(Lease::Token).collect();
        let bytes_before = out.len();
        session.effect(effect, out)?;
        for lease in leases {
            if out.len() > bytes_before {
                out.ack_after_write(OWN_REQUEST, lease);
            } else if out.close.is_none() {
                out.request(OWN_REQUEST, Request::Settle(Settle::new(lease, Outcome::Undeliverable)));
            }
        }
        Ok(())
    }
}

/// Returns the request that makes the broker lease every delivery. It precedes each request for automatic acks, so
/// that other connections never send it.
pub(super) fn lease_all() -> (RequestId, Request) {
    (OWN_REQUEST, Request::Configure(ConnectionOptions::safe_up_to(0, 0)))
}
