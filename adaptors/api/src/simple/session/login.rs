//! Logs a client in, either at its request or when a command first needs the broker, and identifies its device.

use std::time::Duration;

use framegate_broker::internal::Reason;
use framegate_broker::{BrokerError, Kind, RequestId};

use super::{Answer, SimpleSession, Step};
use crate::session::{Credentials, Login, LoginError, Outbound, SessionError, Welcome};
use crate::simple::action::Action;
use crate::simple::event::Failure;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

impl SimpleSession {
    /// Returns whether the client has logged in, or needs to send no credentials.
    pub(super) fn is_admitted(&self) -> bool {
        self.welcome.is_some() || self.implicit.is_some()
    }

    /// Returns the time that remains for the first login, and acts when it is up.
    pub(super) fn await_login(
        &mut self,
        now: Duration,
        out: &mut Outbound,
    ) -> Result<Duration, SessionError> {
        if self.welcome.is_some() || self.step.is_some() {
            return Ok(Duration::MAX);
        }
        if now < LOGIN_TIMEOUT {
            return Ok(LOGIN_TIMEOUT - now);
        }
        if self.log_in_implicitly(out) {
            return Ok(Duration::MAX);
        }
        let reason = format!("no login within {} s", LOGIN_TIMEOUT.as_secs());
        Err(self.abort(Failure::new("login_required", reason), out))
    }

    /// Returns whether a login has started.
    pub(super) fn log_in_implicitly(&mut self, out: &mut Outbound) -> bool {
        let Some(credentials) = self.implicit.take() else { return false };
        let is_anonymous = matches!(credentials, Credentials::Anonymous);
        out.login = Some(Login::new(credentials));
        self.step = Some(Step::Login { is_command: false, is_anonymous });
        true
    }

    pub(super) fn log_in(&mut self, mut login: Login, out: &mut Outbound) -> Result<(), Failure> {
        if let (Credentials::Anonymous, Some(implicit)) = (&login.credentials, &self.implicit) {
            login.credentials = implicit.clone();
        }
        let is_anonymous = matches!(login.credentials, Credentials::Anonymous);
        // A new login would silently end what the connection is receiving, and its claim on the device's id.
        let is_addressed = self.device.is_some() || self.reply_consumer.is_some();
        if self.topics.is_empty() && self.queues.is_empty() && self.unacked.is_empty() && !is_addressed {
            out.login = Some(login);
        } else if let Some(other) = login.vhost.filter(|vhost| {
            self.welcome.as_ref().is_none_or(|welcome| welcome.vhost.as_str() != vhost.as_str())
        }) {
            return Err(Failure::new(
                "invalid",
                format_args!("cannot change to vhost {other:?} while subscribed"),
            ));
        } else {
            out.renew_login(login.credentials);
        }
        self.implicit = None;
        self.step = Some(Step::Login { is_command: true, is_anonymous });
        Ok(())
    }

    pub(super) fn finish_login(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let step = self.step.take();
        let is_command = matches!(step, Some(Step::Login { is_command: true, .. }));
        // A device cannot report that it is turned away. All such refusals of a listener are one problem.
        if matches!(step, Some(Step::Login { is_anonymous: true, .. }))
            && matches!(result, Err(LoginError::Required | LoginError::Refused))
        {
            let detail =
                "a client has no login; set the listener's anonymous_user to the name of an existing user";
            out.report_bad_input(Reason::WriteForbidden, detail);
        }
        let explain = |error| match error {
            // The first login has tied the connection to a shard.
            LoginError::Broker(error @ BrokerError::NotFound { kind: Kind::Vhost, .. })
                if self.welcome.is_some() =>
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
        if has_command && !self.codec.is_closed {
            self.codec.is_closed = self.write_failed(&failure, out);
        }
        Err(self.abort(failure, out))
    }

    /// Claims a device's id, which closes the connection that holds it. Returns the answer, unless the broker gives it.
    pub(super) fn identify(
        &mut self,
        id: RequestId,
        device: Result<Box<str>, Failure>,
        out: &mut Outbound,
    ) -> Option<Answer> {
        let failure = match (device, &self.device, &self.welcome) {
            (Err(failure), ..) => failure,
            (.., None) => LoginError::Required.into(),
            (Ok(device), Some(current), _) if device == *current => return Some(Ok(None)),
            (Ok(device), Some(current), _) => {
                Failure::new("invalid", format_args!("device {current:?} cannot become {device:?}"))
            }
            (Ok(device), None, Some(Welcome { user, account, .. })) => {
                // All users of a vhost share the protocol's claims.
                out.claim(id, &format!("{account} {} {user} {device}", user.len()));
                self.step = Some(Step::Identify(device));
                return None;
            }
        };
        self.report(&failure, out);
        self.close_unidentified(&failure);
        Some(Err(failure))
    }

    /// Closes the connection after the current reply, because later commands would act for the wrong device.
    pub(super) fn close_unidentified(&mut self, failure: &Failure) {
        self.actions.push_front(Action::Abort(failure.clone()));
    }
}
