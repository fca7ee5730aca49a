//! Answers the client once the driver has completed a login or renewed its token.

use framegate_adaptor_api::connections::VHOST_CONNECTIONS;
use framegate_adaptor_api::{LoginError, Outbound, SessionError, Welcome};
use framegate_broker::{BrokerError, ConnectionOptions, FailureScope, Request};

use super::{AmqpSession, State, handshake};
use crate::client::vhost_token;
use crate::codec::{Method, MethodId, Short, put_method};
use crate::failure::{Code, Failure};

/// The id of `connection.open`, for errors.
const OPEN: MethodId = MethodId::new(10, 40);
const UPDATE_SECRET: MethodId = MethodId::new(10, 70);

impl AmqpSession {
    /// Handles the result of either login of the handshake.
    pub(super) fn on_login(&mut self, result: Result<Welcome, LoginError>, out: &mut Outbound) {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::LoggingIn(credentials, mechanism) => match result {
                // A user without access to the default vhost may still open another one. A login service decides then.
                Ok(_) | Err(LoginError::Broker(_)) => {
                    self.credentials = Some(credentials);
                    handshake::put_tune(&self.settings, out);
                    self.state = State::AwaitingTuneOk;
                }
                Err(error) => {
                    self.refuse(
                        &error,
                        &format!("Login was refused using authentication mechanism {mechanism}"),
                    );
                }
            },
            State::Opening => match result {
                Ok(welcome) => self.open_vhost(welcome, out),
                Err(LoginError::Broker(error)) => {
                    self.state = State::Opening;
                    let failure = match error {
                        BrokerError::Limit { what, max } => {
                            let reason = match what {
                                VHOST_CONNECTIONS => format!("connection limit ({max}) is reached"),
                                _ => error.to_string(),
                            };
                            let vhost = &self.dispatcher.connection.vhost;
                            Failure::new(
                                Code::NotAllowed,
                                OPEN,
                                format!("access to vhost '{vhost}' refused: {reason}"),
                            )
                        }
                        error => self.dispatcher.connection.failure(error, OPEN),
                    };
                    self.send_close(&failure, out);
                }
                Err(error) => self.refuse(&error, "Login was refused"),
            },
            // Shutdown began during the login.
            state => self.state = state,
        }
    }

    /// Refuses the credentials after a delay.
    fn refuse(&mut self, error: &LoginError, text: &str) {
        self.state = State::Refusing { failure: Box::new(refusal(error, text)), until: None };
    }

    /// Completes `connection.update-secret`.
    pub(super) fn on_login_renewed(&mut self, result: Result<(), LoginError>, out: &mut Outbound) {
        self.is_renewing = false;
        match result {
            _ if self.state != State::Open => {}
            Ok(()) => put_method(out.buffer(), 0, &Method::ConnectionUpdateSecretOk {}),
            Err(error) => {
                let text = "New secret was refused";
                let text = if error.is_unverified() { error.explain(text) } else { text.to_owned() };
                self.fail(&Failure::new(code(&error, Code::NotAllowed), UPDATE_SECRET, text), out);
            }
        }
    }

    /// Reports a failed login after its delay.
    pub(super) fn reject_login(&mut self, failure: &Failure, out: &mut Outbound) -> Result<(), SessionError> {
        if !self.dispatcher.connection.capabilities.authentication_failure_close {
            self.state = State::Closed;
            return Err(SessionError::new(failure.reason()));
        }
        self.send_close(failure, out);
        Ok(())
    }

    /// Completes `connection.open` after the second login.
    fn open_vhost(&mut self, welcome: Welcome, out: &mut Outbound) {
        let connection = &mut self.dispatcher.connection;
        connection.decode_context.user = welcome.user;
        connection.vhost = welcome.vhost;
        let vhost_token = connection
            .capabilities
            .vhost_token
            .then(|| vhost_token::token(connection.state(), &connection.vhost));
        let vhost_token = vhost_token.unwrap_or_default();
        let options = ConnectionOptions::closing(FailureScope::Channel { mask: u16::MAX.into() });
        connection.request(0, Request::Configure(options), out);
        self.heartbeat.set(self.heartbeat_s, self.now);
        self.state = State::Open;
        put_method(out.buffer(), 0, &Method::ConnectionOpenOk { reserved_1: Short(vhost_token.as_bytes()) });
    }
}

fn refusal(error: &LoginError, text: &str) -> Failure {
    let text = match error {
        LoginError::Token(..) | LoginError::Unavailable => error.explain(text),
        _ => format!("{text}. For details see the broker logfile."),
    };
    Failure::new(code(error, Code::AccessRefused), MethodId::NONE, text)
}

/// Clients reconnect after 320, whereas the other codes tell them that their credentials are wrong.
fn code(error: &LoginError, refused: Code) -> Code {
    if *error == LoginError::Unavailable { Code::ConnectionForced } else { refused }
}
