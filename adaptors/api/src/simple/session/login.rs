//! Logs a client in, either at its request or when a command first needs the broker.

use framegate_broker::{BrokerError, Kind};

use super::{SimpleSession, Step};
use crate::session::{Credentials, Login, LoginError, Outbound, SessionError};
use crate::simple::command::Action;
use crate::simple::event::Failure;

impl SimpleSession {
    /// Returns whether a login has started.
    pub(super) fn log_in_implicitly(&mut self, out: &mut Outbound) -> bool {
        let Some(credentials) = self.implicit.take() else { return false };
        out.login = Some(Login::new(credentials));
        self.step = Some(Step::Login { is_command: false });
        true
    }

    pub(super) fn log_in(&mut self, mut login: Login, out: &mut Outbound) -> Result<(), Failure> {
        if let (Credentials::Anonymous, Some(implicit)) = (&login.credentials, &self.implicit) {
            login.credentials = implicit.clone();
        }
        // A new login would silently end what the connection is receiving.
        if self.topics.is_empty() && self.queues.is_empty() && self.unacked.is_empty() {
            out.login = Some(login);
        } else if let Some(other) = login.vhost.filter(|vhost| self.vhost.as_deref() != Some(vhost)) {
            return Err(Failure::new(
                "invalid",
                format_args!("cannot change to vhost {other:?} while subscribed"),
            ));
        } else {
            out.renew_login(login.credentials);
        }
        self.implicit = None;
        self.step = Some(Step::Login { is_command: true });
        Ok(())
    }

    pub(super) fn finish_login(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let is_command = matches!(self.step.take(), Some(Step::Login { is_command: true }));
        let explain = |error| match error {
            // The first login has tied the connection to a shard.
            LoginError::Broker(error @ BrokerError::NotFound { kind: Kind::Vhost, .. })
                if self.vhost.is_some() =>
            {
                Failure::new("not_found", format_args!("{error} on this shard; try a new connection"))
            }
            error => Failure::from(error),
        };
        let Err(failure) = result.map_err(explain) else {
            if is_command && let Some(answer) = self.replies.back_mut() {
                *answer = Some(Ok(None));
            }
            return self.advance(out);
        };
        // An implicit login fails the command that needed it. Earlier ones were answered without the broker.
        let has_command = is_command || self.actions.front().is_some_and(Action::needs_login);
        if has_command && !self.is_closed {
            self.is_closed = self.write_failed(&failure, out);
        }
        Err(self.abort(failure, out))
    }
}
