//! Turns the messages of a WebSocket into a byte stream.

use bytes::{Buf as _, BytesMut};

use super::stream::feed_session;
use crate::session::outbound::Outbound;
use crate::session::{Session, SessionError};

/// The input that a session has not consumed.
#[derive(Default)]
pub(super) struct Reassembly {
    rest: BytesMut,
    /// The length that `rest` must reach before the session is called again.
    need: usize,
}

impl Reassembly {
    /// Appends a message and passes the input to the session. A message of whole packets is not copied.
    pub(super) fn push(
        &mut self,
        message: &[u8],
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if message.is_empty() {
            return Ok(());
        }
        session.message_arrived(message.len());
        if !self.rest.is_empty() || message.len() < self.need {
            self.rest.extend_from_slice(message);
            return self.process(session, out);
        }
        let (consumed, need, result) = feed_session(message, session, out);
        self.need = need;
        self.rest.extend_from_slice(message.get(consumed..).unwrap_or_default());
        result
    }

    /// Passes the unconsumed input to the session, if there is as much as it needs.
    pub(super) fn process(
        &mut self,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if !self.has_deferred_input() {
            return Ok(());
        }
        let (consumed, need, result) = feed_session(&self.rest, session, out);
        self.need = need;
        self.rest.advance(consumed);
        // Free a buffer that a large packet has grown.
        if consumed > self.rest.len() {
            self.rest = BytesMut::from(&self.rest[..]);
        }
        result
    }

    pub(super) fn len(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn need(&self) -> usize {
        self.need
    }

    pub(super) fn has_deferred_input(&self) -> bool {
        !self.rest.is_empty() && self.need <= self.rest.len()
    }
}
