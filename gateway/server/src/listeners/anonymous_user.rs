//! A listener's `anonymous_user`: clients without credentials log in as that user.

use std::sync::Arc;

use framegate_adaptor_api::internal::ListenerInfo;
use framegate_adaptor_api::{Authenticator, Credentials, HttpContext, LoginError, Mount, Protocol, Serve};
use framegate_broker::internal::Trust;
use framegate_broker::{Name, Principal};
use futures_util::future::BoxFuture;

use super::plan::{HTTP, ListenerPlan};
use crate::config::{Config, ConfigError, Origins};

/// Allows the setting only on listeners whose protocol expects such clients. The `http` listener is never one of them,
/// because it serves `/v1` and the admin API.
pub(super) fn check(
    protocols: &[&'static Protocol],
    config: &Config,
    origins: &Origins,
) -> Result<(), ConfigError> {
    for (name, section) in &config.listeners {
        let Some(user) = &section.anonymous_user else {
            if section.ignore_wrong_credentials == Some(true) {
                let key = format!("listeners.{name}.ignore_wrong_credentials");
                return Err(origins.error(&key, true, "needs anonymous_user"));
            }
            continue;
        };
        let kind = section.kind.as_deref().unwrap_or(name.as_str());
        let takes_user = |protocol: &Protocol, mount: &Mount| match mount.serve {
            Serve::Http(_) => protocol.has_anonymous_routes() && section.addr.is_some(),
            Serve::WebSocket { .. } => protocol.mounts.iter().any(has_sessions) && section.addr.is_some(),
            _ => has_sessions(mount),
        };
        let is_allowed = |protocol: &Protocol| {
            protocol.mounts.iter().any(|mount| mount.name == kind && takes_user(protocol, mount))
        };
        if kind == HTTP || !protocols.iter().copied().any(is_allowed) {
            let detail = "applies only to TCP and UDP protocols, and to their WebSocket listeners and the HTTP listeners \
                          of plugins that have an addr; for other browser clients, see auth.anonymous_read";
            return Err(origins.error(
                &format!("listeners.{name}.anonymous_user"),
                format!("{user:?}"),
                detail,
            ));
        }
    }
    Ok(())
}

fn has_sessions(mount: &Mount) -> bool {
    !matches!(mount.serve, Serve::Http(_) | Serve::Site(_) | Serve::WebSocket { .. })
}

/// Returns the context in which the routes or the task of `protocol` serve a listener.
pub(crate) fn context(context: HttpContext, protocol: &'static str, plan: &ListenerPlan) -> HttpContext {
    let mut listener = ListenerInfo::new(plan.name, protocol);
    // Another protocol's routes may share the listener.
    let expects_user =
        plan.mounts().is_empty() || Protocol::find(protocol).is_some_and(Protocol::has_anonymous_routes);
    if let Some(user) = plan.anonymous_user.as_ref().filter(|_| expects_user) {
        let logins = authenticator(Arc::clone(&context.authenticator), plan);
        listener = listener.with_user(Name::new(user).unwrap_or_default(), logins);
    }
    HttpContext { listener: Arc::new(listener), ..context }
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
