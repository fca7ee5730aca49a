//! The first login of a session, and later ones with a new token.
//!
//! A new token is first tried as a renewal, which keeps the broker connection. It must keep the user and, while
//! topics are subscribed, every right. Otherwise it logs in again, as an anonymous reader does to become a user.
//!
//! Later operations have the new rights, so one message can renew the token and subscribe. Up to 256 KiB of
//! messages wait for a refresh, and further operations fail with `busy`. On a connection without topic
//! subscriptions, a consumer that has lost its right ends with an error, and the others continue.

use std::mem;

use framegate_adaptor_api::session::{Login, Secret};
use framegate_adaptor_api::{Credentials, LoginError, Outbound, close_code};
use framegate_broker::{BrokerError, Name, Principal};
use serde_json::value::RawValue;

use super::{JsonSession, State};
use crate::http::problem::Problem;
use crate::ws::op::{Command, Op};
use crate::ws::pipeline::Ticket;
use crate::ws::write::{error, send};

/// The limit on the messages that wait for a refresh.
const DEFERRED_BYTES_MAX: usize = 256 * 1024;

/// A `refresh`, or a later `hello` with a token.
pub(super) struct Refresh {
    ticket: Ticket,
    token: Secret,
    /// Whether the response is `welcome` instead of `ok`.
    is_hello: bool,
    /// Whether the client was an anonymous reader, who may become any user.
    was_anonymous: bool,
    stage: Stage,
    /// The later operations, which must run with the new rights.
    deferred: Vec<Command>,
    /// The size of the later messages.
    deferred_bytes: usize,
}

enum Stage {
    Renewing,
    /// The replies that are outstanding would be lost with the broker connection. Only in this stage does the
    /// driver read further messages.
    AwaitingReplies,
    LoggingIn,
}

impl Refresh {
    /// Takes the operations that must wait for the renewal.
    pub(super) fn defer(&mut self, commands: impl Iterator<Item = Command>) {
        self.deferred.extend(commands);
    }
}

impl JsonSession {
    /// Executes the operations of a message, or defers them during a refresh.
    pub(super) fn on_message(&mut self, commands: Vec<Command>, bytes: usize, out: &mut Outbound) {
        let Some(refresh) = &mut self.refresh else { return self.execute_all(commands, out) };
        refresh.deferred_bytes += bytes;
        if refresh.deferred_bytes <= DEFERRED_BYTES_MAX {
            return refresh.defer(commands.into_iter());
        }
        for command in commands {
            let problem =
                Problem::new(409, "busy", "a token refresh is in progress; retry after its response");
            send(&error(command.id.as_deref(), None, &problem), out);
        }
    }

    pub(super) fn log_in(&self, credentials: Credentials, out: &mut Outbound) {
        out.login = Some(Login { credentials, vhost: self.vhost.as_ref().map(Name::to_string) });
    }

    /// Logs in a client whose upgrade request had no credentials. `commands` is empty if it sent none in time.
    pub(super) fn on_first_message(&mut self, commands: Vec<Command>, out: &mut Outbound) {
        let credentials = match (commands.first(), self.default_login.take()) {
            (Some(Command { op: Ok(Op::Hello { token: Some(token), .. }), .. }), _) => {
                Credentials::Token(token.clone())
            }
            (_, Some(credentials)) => *credentials,
            _ if self.allows_anonymous => Credentials::Anonymous,
            (first, None) => {
                let id = first.and_then(|command| command.id.as_deref());
                // A `hello` may have a token, and be invalid for another reason.
                if let Some(Command { op: Err(problem), .. }) = first {
                    send(&error(id, None, problem), out);
                    return self.refuse_login(None, LoginError::Required, out);
                }
                return self.refuse_login(id, LoginError::Required, out);
            }
        };
        self.state = State::LoggingIn(commands);
        self.log_in(credentials, out);
    }

    pub(super) fn on_login_failed(&mut self, cause: LoginError, out: &mut Outbound) {
        let id = match mem::replace(&mut self.state, State::Closing) {
            State::LoggingIn(commands) => commands.into_iter().next().and_then(|command| command.id),
            _ => self.refresh.take().and_then(|refresh| refresh.ticket.id),
        };
        self.refuse_login(id.as_deref(), cause, out);
    }

    fn refuse_login(&mut self, id: Option<&RawValue>, cause: LoginError, out: &mut Outbound) {
        let close_code = login_close_code(&cause);
        let problem = Problem::from(cause);
        send(&error(id, None, &problem), out);
        let code = problem.reason.filter(|reason| *reason == "token_expired").unwrap_or(problem.code);
        self.close(close_code, code, &problem.detail, out);
    }

    pub(super) fn begin_refresh(
        &mut self,
        ticket: Ticket,
        token: Secret,
        is_hello: bool,
        out: &mut Outbound,
    ) {
        let was_anonymous = self.principal.as_ref().is_some_and(Principal::is_anonymous_reader);
        let stage = if was_anonymous {
            Stage::AwaitingReplies
        } else {
            out.renew_login(Credentials::Token(token.clone()));
            Stage::Renewing
        };
        let deferred = Vec::new();
        let deferred_bytes = 0;
        self.refresh = Some(Box::new(Refresh {
            ticket,
            token,
            is_hello,
            was_anonymous,
            stage,
            deferred,
            deferred_bytes,
        }));
    }

    pub(super) fn on_renewed(&mut self, result: Result<(), LoginError>, out: &mut Outbound) {
        let Some(mut refresh) = self.refresh.take() else { return };
        let deferred = mem::take(&mut refresh.deferred);
        match result {
            Ok(()) => {
                self.confirm_refresh(*refresh);
                if let (Some(principal), State::Authenticated(login)) = (&self.principal, &self.state) {
                    self.subscriptions.cancel_forbidden(principal, &login.vhost, &mut self.pipeline, out);
                }
            }
            // The token may be valid, with fewer rights or of another user. A login tells which.
            Err(LoginError::Refused) => {
                refresh.stage = Stage::AwaitingReplies;
                refresh.deferred = deferred;
                self.refresh = Some(refresh);
                return self.flush(out);
            }
            // The current token still holds, and the client can try again.
            Err(cause @ LoginError::Unavailable) => self.pipeline.fail(refresh.ticket, cause),
            Err(cause) => {
                self.pipeline.flush(out);
                return self.refuse_login(refresh.ticket.id.as_deref(), cause, out);
            }
        }
        self.execute_all(deferred, out);
    }

    /// Starts the login of a refresh once no reply is outstanding.
    pub(super) fn start_waiting_login(&mut self, out: &mut Outbound) {
        if let Some(refresh) = &mut self.refresh
            && matches!(refresh.stage, Stage::AwaitingReplies)
            && self.pipeline.in_flight() == 0
        {
            refresh.stage = Stage::LoggingIn;
            let credentials = Credentials::Token(refresh.token.clone());
            self.log_in(credentials, out);
        }
    }

    pub(super) fn on_logged_in_again(&mut self, previous_user: &Name, out: &mut Outbound) {
        let Some(mut refresh) = self.refresh.take() else { return };
        let is_same_user = matches!(&self.state, State::Authenticated(login) if login.user == *previous_user);
        let refusal = if !is_same_user && !refresh.was_anonymous {
            Some(("another_user", "the token belongs to another user"))
        } else if self.subscriptions.has_consumers()
            || (self.has_lost_rights && self.subscriptions.has_feeds())
        {
            Some(("rights_lost", "the token lacks a right of the current one; reconnect and subscribe again"))
        } else {
            None
        };
        if let Some((reason, detail)) = refusal {
            let problem = Problem { reason: Some(reason), ..Problem::new(403, "forbidden", detail) };
            send(&error(refresh.ticket.id.as_deref(), None, &problem), out);
            return self.close(close_code::FORBIDDEN, problem.code, detail, out);
        }
        let deferred = mem::take(&mut refresh.deferred);
        self.confirm_refresh(*refresh);
        // The reply queue ended with the previous broker connection.
        self.calls
            .fail_all(&Problem::new(409, "busy", "a token refresh interrupted the request; retry it"), out);
        self.execute_all(deferred, out);
    }

    fn confirm_refresh(&mut self, refresh: Refresh) {
        if refresh.is_hello {
            self.welcome(refresh.ticket);
        } else {
            self.pipeline.succeed(refresh.ticket, ());
        }
    }
}

fn login_close_code(cause: &LoginError) -> u16 {
    match cause {
        LoginError::Broker(BrokerError::Stopping) => close_code::RESTART,
        LoginError::Broker(BrokerError::Limit { .. }) => close_code::TOO_MANY_REQUESTS,
        LoginError::Broker(BrokerError::Forbidden { .. }) => close_code::FORBIDDEN,
        LoginError::Broker(_) | LoginError::Unavailable => close_code::AGAIN,
        _ => close_code::UNAUTHORIZED,
    }
}
