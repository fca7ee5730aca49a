//! Answers the client once the driver has completed a login or renewed its token.

use framegate_adaptor_api::connections::VHOST_CONNECTIONS;
use framegate_adaptor_api::{LoginError, Outbound, SessionError, Welcome};
use framegate_broker::BrokerError;

use super::{AmqpSession, State, handshake};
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
                // A user without access to the default vhost may still open another one.
                Ok(_) | Err(LoginError::Broker(_)) => {
                    self.credentials = Some(credentials);
                    handshake::put_tune(&self.settings, out);
                    self.state = State::AwaitingTuneOk;
                }
                Err(_) => self.state = State::Refusing { mechanism, until: None },
            },
            State::Opening => match result {
                Ok(welcome) => self.open_vhost(welcome, out),
                Err(error) => {
                    self.state = State::Opening;
                    let failure = match error {
                        LoginError::Broker(error @ BrokerError::Limit { what, max }) => {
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
                        LoginError::Broker(error) => self.dispatcher.connection.failure(error, OPEN),
                        error => Failure::new(Code::NotAllowed, OPEN, error.to_string()),
                    };
                    self.send_close(&failure, out);
                }
            },
            // Shutdown began during the login.
            state => self.state = state,
        }
    }

    /// Completes `connection.update-secret`.
    pub(super) fn on_login_renewed(&mut self, result: Result<(), LoginError>, out: &mut Outbound) {
        self.is_renewing = false;
        match result {
            _ if self.state != State::Open => {}
            Ok(()) => put_method(out.buffer(), 0, &Method::ConnectionUpdateSecretOk {}),
            Err(_) => {
                self.fail(&Failure::new(Code::NotAllowed, UPDATE_SECRET, "New secret was refused"), out);
            }
        }
    }

    /// Reports a failed login after its delay.
    pub(super) fn reject_login(&mut self, mechanism: &str, out: &mut Outbound) -> Result<(), SessionError> {
        let text = format!(
            "Login was refused using authentication mechanism {mechanism}. For details see the broker logfile."
        );
        if !self.dispatcher.connection.capabilities.authentication_failure_close {
            self.state = State::Closed;
            return Err(SessionError::new(text));
        }
        self.send_close(&Failure::new(Code::AccessRefused, MethodId::NONE, text), out);
        Ok(())
    }

    /// Completes `connection.open` after the second login.
    fn open_vhost(&mut self, welcome: Welcome, out: &mut Outbound) {
        let connection = &mut self.dispatcher.connection;
        connection.decode_context.user = welcome.user;
        connection.vhost = welcome.vhost;
        self.heartbeat.set(self.heartbeat_s, self.now);
        self.state = State::Open;
        put_method(out.buffer(), 0, &Method::ConnectionOpenOk { reserved_1: Short(&[]) });
    }
}
