//! Starts logins, and passes their results to the session.

use std::sync::Arc;
use std::task::Context;

use tokio::time::Instant;

use super::Connection;
use crate::connections::{LoginStage, Severity};
use crate::driver::leasing::Leasing;
use crate::driver::metrics::DriverMetrics;
use crate::driver::port::Port;
use crate::driver::transport::Transport;
use crate::driver::uplink::LoginKind;
use crate::session::held::Account;
use crate::session::{Login, LoginError, SessionError, Welcome, finish_login};

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    pub(super) fn start_login(&mut self, mut login: Login) {
        if let Some(users) = self.uplink.port().authenticator() {
            self.session.adjust_login(&mut login, users);
        }
        if let Some(id) = self.session.logged_client_id() {
            self.uplink.registration.set_client_id(id);
        }
        let stage = if self.session.may_select_vhost() { LoginStage::Provisional } else { LoginStage::Final };
        let kind = if !self.out.take_renewal() {
            LoginKind::New
        } else if self.session.accepts_fewer_rights() && !self.feeds.has_any() {
            LoginKind::RenewalWithAnyRights
        } else {
            LoginKind::Renewal
        };
        self.uplink.login(login, self.session.client_id(), kind, stage);
    }

    /// `keeps_access` is whether the login has the user, the vhost and all rights of the previous one.
    pub(super) fn on_logged_in(
        &mut self,
        cx: &mut Context<'_>,
        result: Result<Welcome, LoginError>,
        user: &str,
        keeps_access: bool,
        now: Instant,
    ) {
        let failure = result.as_ref().err().cloned();
        if !keeps_access && (result.is_ok() || self.uplink.principal().is_none()) {
            self.feeds.end_all();
        }
        if let (Ok(_), Some((principal, _))) = (&result, self.uplink.principal()) {
            self.transport.logged_in();
            self.out.account = self
                .uplink
                .publish_check()
                .map(|check| Arc::new(Account::new(check, self.reservation.budget())));
            self.feeds.set_principal(principal);
            self.session.authenticated(principal);
            self.check_takeover(cx, now);
            if !self.is_live() {
                return;
            }
            self.uplink.leasing = Leasing::of(&*self.session);
        }
        let result = finish_login(&mut *self.session, result, &mut self.out);
        match failure {
            // The session retries with other credentials, or a handshake is being replayed.
            Some(_) if self.out.login.is_some() || self.replayed_logins > 0 => {}
            // The credentials are valid, and the client has yet to name its vhost.
            Some(LoginError::Broker(_)) if self.uplink.is_provisional() && self.out.close.is_none() => {}
            Some(error) => self.record_failed_login(user, &error),
            None if self.session.may_select_vhost() => {}
            None => self.uplink.registration.log_opened(Severity::Info),
        }
        self.resume_after_login(result, now);
    }

    pub(super) fn on_login_renewed(&mut self, result: Result<(), LoginError>, user: &str, now: Instant) {
        let failure = result.as_ref().err().cloned();
        if let (Ok(()), Some((principal, _))) = (&result, self.uplink.principal()) {
            self.feeds.set_principal(principal);
            self.session.authenticated(principal);
        }
        let result = self.session.login_renewed(result, &mut self.out);
        // The session may try the credentials again as a new login.
        if let Some(error) = failure.filter(|_| self.out.login.is_none()) {
            self.record_failed_login(user, &error);
        }
        // A revocation during the renewal has ended the login, so the session must not continue.
        let revoked = self.uplink.principal().is_none().then(|| SessionError::new("access was revoked"));
        self.resume_after_login(result.and(revoked.map_or(Ok(()), Err)), now);
    }

    fn resume_after_login(&mut self, result: Result<(), SessionError>, now: Instant) {
        self.retry_input = true;
        self.tick_at = Some(now);
        self.apply_output(result, now);
    }

    fn record_failed_login(&self, user: &str, error: &LoginError) {
        DriverMetrics::add(&self.metrics.refused_total, 1);
        self.uplink.registration.log_failed_login(user, error);
    }
}
