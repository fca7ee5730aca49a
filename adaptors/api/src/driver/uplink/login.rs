//! Checks a client's credentials, and then opens its broker connection or renews its principal.

use std::task::{Context, Poll};

use framegate_broker::{BrokerError, Name, Principal};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::StreamExt as _;

use super::{Authenticated, Event, Uplink};
use crate::connections::LoginStage;
use crate::driver::port::{BrokerConnection as _, Port};
use crate::driver::replies::PendingReplies;
use crate::session::login_client::LoginClient;
use crate::session::{Credentials, Login, LoginError, Welcome};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::driver) enum LoginKind {
    /// Replaces the broker connection.
    New,
    /// Replaces only the credentials, which must have the same user and lose no right.
    Renewal,
    /// Like `Renewal`, but the session authorizes its consumers again.
    RenewalWithAnyRights,
}

pub(super) struct LoginAttempt {
    user: String,
    vhost: Result<Name, BrokerError>,
    client_id: Option<String>,
    principal: BoxFuture<'static, Result<Principal, LoginError>>,
    /// Whether [`Event::Replacing`] has been returned.
    is_announced: bool,
    /// The credentials of a provisional login.
    provisional: Option<Credentials>,
}

/// The result of a provisional login. The login that names the vhost reuses it, because a one-time password cannot be
/// checked twice. A login service, which may decide by the vhost, gives no such result.
pub(super) struct Verified {
    credentials: Credentials,
    principal: Principal,
}

impl Verified {
    fn is_valid_for(&self, credentials: &Credentials, vhost: &Name) -> bool {
        self.credentials == *credentials
            && self.principal.expires_at_ms().is_none_or(|at_ms| crate::time::now_ms() < at_ms)
            && self.principal.revocation(vhost).is_none()
    }
}

pub(super) struct FailedLogin {
    pub(super) vhost: Name,
    pub(super) user: String,
    pub(super) error: LoginError,
}

impl<P: Port> Uplink<P> {
    /// Starts a login after the queued requests.
    pub(in crate::driver) fn login(
        &mut self,
        login: Login,
        client_id: Option<String>,
        kind: LoginKind,
        stage: LoginStage,
    ) {
        self.stage = stage;
        self.login = Some(Box::new((login, client_id)));
        self.kind = kind;
    }

    pub(in crate::driver) fn is_logging_in(&self) -> bool {
        self.login.is_some() || self.attempt.is_some() || self.unadmitted.is_some()
    }

    /// Returns whether the client is not logged in because its last login failed.
    pub(in crate::driver) fn has_failed_login(&self) -> bool {
        self.current.is_none() && self.failed_login.is_some()
    }

    pub(in crate::driver) fn cancel_login(&mut self) {
        self.login = None;
        self.attempt = None;
        self.unadmitted = None;
    }

    /// Advances the current login. Also returns `Pending` if there is none.
    pub(super) fn poll_login(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        if let Some(login) = self.login.take() {
            self.attempt = Some(Box::new(self.begin_login(*login)));
        }
        let Some(attempt) = &mut self.attempt else { return Poll::Pending };
        let Poll::Ready(result) = attempt.principal.poll_unpin(cx) else { return Poll::Pending };
        let result =
            result.and_then(|principal| self.registration.check_peer(&principal).map(|()| principal));
        // Deliveries cannot be resumed, so they are stopped only for a login that ends the connection.
        let replaces =
            self.kind == LoginKind::New && self.current.is_some() && result.is_ok() && attempt.vhost.is_ok();
        if replaces && self.auto_ack.is_some() && !attempt.is_announced {
            attempt.principal = std::future::ready(result).boxed();
            attempt.is_announced = true;
            return Poll::Ready(Event::Replacing);
        }
        let Some(mut attempt) = self.attempt.take() else { return Poll::Pending };
        if let (Some(credentials), Ok(principal)) = (attempt.provisional.take(), &result) {
            self.verified = Some(Box::new(Verified { credentials, principal: principal.clone() }));
        }
        let vhost = self.principal().map(|(_, vhost)| vhost).filter(|_| self.kind != LoginKind::New);
        let result = match attempt.client_id.as_ref().zip(vhost.or(attempt.vhost.as_ref().ok())) {
            Some((id, vhost)) => result.map(|principal| principal.with_client_id(id, vhost)),
            None => result,
        };
        if self.kind != LoginKind::New {
            let result = result.and_then(|principal| self.renew(principal));
            return Poll::Ready(Event::Renewed { result, user: attempt.user });
        }
        let event = self.finish_login(*attempt, result);
        self.poll_admission(event, cx)
    }

    /// Passes on the result of a login once it has its place under the connection limits.
    pub(super) fn poll_admission(&mut self, event: Event, cx: &Context<'_>) -> Poll<Event> {
        let Event::LoggedIn { result: Ok(welcome), user, .. } = &event else { return Poll::Ready(event) };
        match self.registration.poll_admission(cx) {
            Poll::Pending => {
                self.unadmitted = Some(Box::new(event));
                Poll::Pending
            }
            Poll::Ready(Ok(())) => Poll::Ready(event),
            Poll::Ready(Err(error)) => {
                self.disconnect();
                let vhost = welcome.vhost.clone();
                let user = user.clone();
                let error = LoginError::from(error);
                self.failed_login =
                    Some(Box::new(FailedLogin { vhost, user: user.clone(), error: error.clone() }));
                Poll::Ready(Event::LoggedIn { result: Err(error), user, keeps_access: false })
            }
        }
    }

    /// Returns whether the last login only checked the credentials.
    pub(in crate::driver) fn is_provisional(&self) -> bool {
        self.stage == LoginStage::Provisional
    }

    fn begin_login(&mut self, (login, client_id): (Login, Option<String>)) -> LoginAttempt {
        let vhost = login.vhost.as_deref().map_or_else(|| Ok(self.vhost.clone()), Name::new);
        let user = match &login.credentials {
            Credentials::Password { user, .. } => user.chars().take(80).collect(),
            Credentials::Token(_) => "(token)".to_owned(),
            Credentials::Certificate(name) => name.chars().take(80).collect(),
            Credentials::Anonymous => "(anonymous)".to_owned(),
        };
        let provisional = self.is_provisional().then(|| login.credentials.clone());
        let verified = self.verified.take().filter(|verified| {
            vhost.as_ref().is_ok_and(|vhost| verified.is_valid_for(&login.credentials, vhost))
        });
        let mut principal = match verified {
            Some(verified) => std::future::ready(Ok(verified.principal)).boxed(),
            None => {
                let client = self.login_client(vhost.as_ref().unwrap_or(&self.vhost));
                client.scope(self.port.authenticate(login.credentials)).boxed()
            }
        };
        // The check before a takeover needs this answer.
        if let Some(answered) = client_id.as_ref().and_then(|_| self.registration.ask_node()) {
            principal = answered.then(|()| principal).boxed();
        }
        LoginAttempt { user, vhost, client_id, principal, is_announced: false, provisional }
    }

    /// A renewal stays in the connection's vhost, whichever one is `requested`.
    fn login_client(&self, requested: &Name) -> LoginClient {
        let current = self.principal().map(|(_, vhost)| vhost).filter(|_| self.kind != LoginKind::New);
        LoginClient {
            vhost: Some(current.unwrap_or(requested).clone()),
            is_provisional: self.is_provisional(),
            ..self.registration.login_client()
        }
    }

    fn finish_login(&mut self, attempt: LoginAttempt, result: Result<Principal, LoginError>) -> Event {
        let LoginAttempt { user, vhost, client_id, .. } = attempt;
        let may_take_over = client_id.is_some() && self.stage == LoginStage::Final;
        let stage = if may_take_over { LoginStage::Takeover } else { self.stage };
        let requested = vhost.as_ref().unwrap_or(&self.vhost).clone();
        let connected = result.and_then(|principal| {
            let principal = principal.with_protocol(self.registration.protocol());
            let vhost = vhost?;
            let keeps_access = self.keeps_access(&principal, &vhost);
            // Disconnect first, so that the old leases are released before the new connection's requests.
            self.disconnect();
            self.replies = PendingReplies::default();
            let (connection, effects) = self
                .port
                .connect(&principal, &vhost, &self.label)
                .inspect_err(|_| self.registration.log_out())?;
            if let Some(exceeded) = self.registration.log_in(&principal, &vhost, stage)? {
                connection.require_takeover(exceeded);
            }
            self.registration.set_broker_connection(connection.id());
            let user = principal.name().clone();
            let welcome = Welcome {
                connection: connection.id(),
                user,
                account: principal.account(),
                vhost: vhost.clone(),
            };
            self.current = Some(Authenticated { connection, effects: effects.fuse(), principal, vhost });
            self.register_stopper();
            Ok((welcome, keeps_access))
        });
        // Sessions probe for anonymous access before the client has sent any credentials.
        let error = connected.as_ref().err().filter(|error| **error != LoginError::Required).cloned();
        self.failed_login =
            error.map(|error| Box::new(FailedLogin { vhost: requested, user: user.clone(), error }));
        match connected {
            Ok((welcome, keeps_access)) => Event::LoggedIn { result: Ok(welcome), user, keeps_access },
            Err(error) => Event::LoggedIn { result: Err(error), user, keeps_access: false },
        }
    }

    /// Replaces the principal. The broker does not check running consumers again.
    fn renew(&mut self, principal: Principal) -> Result<(), LoginError> {
        let principal = principal.with_protocol(self.registration.protocol());
        let current = self.principal().filter(|(earlier, vhost)| match self.kind {
            // A client with a stored session must open it again to continue with fewer rights.
            LoginKind::RenewalWithAnyRights if !self.store.has_session() => {
                earlier.name() == principal.name() && principal.may_enter(vhost)
            }
            _ => self.keeps_access(&principal, vhost),
        });
        let vhost = current.ok_or(LoginError::Refused)?.1.clone();
        self.registration.log_in(&principal, &vhost, self.stage).inspect_err(|_| self.disconnect())?;
        if let Some(current) = &mut self.current {
            current.connection.set_principal(principal.clone());
            current.principal = principal;
        }
        Ok(())
    }

    fn keeps_access(&self, principal: &Principal, vhost: &Name) -> bool {
        self.principal().is_some_and(|(earlier, earlier_vhost)| {
            // A visitor who logs in keeps its subscriptions, which takes a new broker connection.
            let is_same_client = earlier.name() == principal.name()
                || (earlier.is_anonymous_reader() && self.kind == LoginKind::New);
            is_same_client && earlier_vhost == vhost && principal.covers(earlier, vhost)
        })
    }
}
