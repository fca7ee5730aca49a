//! Ends a connection after its last no-ack delivery. The broker has already removed those messages.

use framegate_adaptor_api::{Outbound, SessionError};

use super::{AmqpSession, State};
use crate::codec::{Method, put_method};
use crate::failure::{Code, Failure};

/// Why the connection ends.
pub(super) enum Ending {
    Error(Failure),
    ClientClose,
    HeartbeatTimeout,
}

impl AmqpSession {
    /// Logs a connection error and closes the connection with it.
    pub(super) fn fail(&mut self, failure: &Failure, out: &mut Outbound) {
        if self.postpone(Ending::Error(failure.clone()), out) {
            return;
        }
        if failure.code != Code::ConnectionForced {
            out.log_error(format_args!("connection closed with {} {}", failure.code.number(), failure.text));
        }
        self.send_close(failure, out);
    }

    /// Handles the client's `connection.close`.
    pub(super) fn on_client_close(&mut self, out: &mut Outbound) {
        if !self.postpone(Ending::ClientClose, out) {
            put_method(out.buffer(), 0, &Method::ConnectionCloseOk {});
            // amqp091-go reports an error if it reads the end of the stream before it has handled the reply.
            out.let_peer_close_first();
            self.close(out);
        }
    }

    /// Closes the connection of a client that has missed its heartbeats.
    pub(super) fn time_out(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        if self.postpone(Ending::HeartbeatTimeout, out) {
            return Ok(());
        }
        Err(SessionError::new("missed heartbeats from client"))
    }

    /// Carries out the postponed close, if there is one.
    pub(super) fn finish_ending(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        let Some(ending) = self.ending.take() else { return Ok(()) };
        match *ending {
            Ending::Error(failure) => self.fail(&failure, out),
            Ending::ClientClose => self.on_client_close(out),
            Ending::HeartbeatTimeout => self.time_out(out)?,
        }
        self.end_call(out);
        Ok(())
    }

    /// Returns whether the close has to wait for deliveries. The first reason is kept.
    fn postpone(&mut self, ending: Ending, out: &mut Outbound) -> bool {
        let must_wait = self.state == State::Open && out.flush_deliveries();
        if must_wait && self.ending.is_none() {
            self.ending = Some(Box::new(ending));
        }
        must_wait
    }
}
