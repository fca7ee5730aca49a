//! A listener's `anonymous_user`: clients without credentials log in as that user.

use std::sync::Arc;

use framegate_adaptor_api::{Authenticator, Credentials, LoginError, Mount, Protocol, Serve};
use framegate_broker::Principal;
use framegate_broker::internal::Trust;
use futures_util::future::BoxFuture;

use super::plan::ListenerPlan;
use crate::config::{Config, ConfigError, Origins};

/// Allows the setting only for TCP protocols and their own WebSocket listeners. On another HTTP listener, any web
/// page could act as the user.
pub(super) fn check(
    protocols: &[&'static Protocol],
    config: &Config,
    origins: &Origins,
) -> Result<(), ConfigError> {
    let is_tcp = |mount: &Mount| matches!(mount.serve, Serve::Stream(_) | Serve::Datagram(_));
    for (name, section) in &config.listeners {
        let Some(user) = &section.anonymous_user else {
            if section.ignore_wrong_credentials == Some(true) {
                let key = format!("listeners.{name}.ignore_wrong_credentials");
                return Err(origins.error(&key, true, "needs anonymous_user"));
            }
            continue;
        };
        let kind = section.kind.as_deref().unwrap_or(name.as_str());
        let is_own_websocket =
            |mount: &Mount| matches!(mount.serve, Serve::WebSocket { .. }) && section.addr.is_some();
        let tcp_protocols = protocols.iter().filter(|protocol| protocol.mounts.iter().any(is_tcp));
        let mut mounts = tcp_protocols.flat_map(|protocol| protocol.mounts);
        if !mounts.any(|mount| mount.name == kind && (is_tcp(mount) || is_own_websocket(mount))) {
            let detail = "applies only to TCP protocols, and to their WebSocket listeners that have an addr; for \
                          other browser clients, see auth.anonymous_read";
            return Err(origins.error(
                &format!("listeners.{name}.anonymous_user"),
                format!("{user:?}"),
                detail,
            ));
        }
    }
    Ok(())
}

/// Returns the authenticator for the connections of a listener.
pub(crate) fn authenticator(users: Arc<dyn Authenticator>, plan: &ListenerPlan) -> Arc<dyn Authenticator> {
    let Some(user) = &plan.anonymous_user else { return users };
    // As with a certificate, the listener vouches for the name, so no password is checked.
    let login = Credentials::Certificate(user.clone());
    Arc::new(AnonymousUser { users, login, ignores_wrong_credentials: plan.ignores_wrong_credentials })
}

struct AnonymousUser {
    users: Arc<dyn Authenticator>,
    login: Credentials,
    ignores_wrong_credentials: bool,
}

impl Authenticator for AnonymousUser {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        _: bool,
    ) -> BoxFuture<'a, Result<Principal, LoginError>> {
        Box::pin(async move {
            if !matches!(credentials, Credentials::Anonymous) {
                match self.users.authenticate(credentials, false).await {
                    Err(LoginError::Refused) if self.ignores_wrong_credentials => {}
                    result => return result,
                }
            }
            Ok(self.users.authenticate(&self.login, false).await?.with_trust(Trust::AnonymousUser))
        })
    }

    fn has_vhost(&self, vhost: &str) -> bool {
        self.users.has_vhost(vhost)
    }
}
