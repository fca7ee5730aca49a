//! A listener's `anonymous_user`: clients without credentials log in as that user.

use std::sync::Arc;

use framegate_adaptor_api::{Authenticator, Credentials, LoginError, ProtocolPlugin, Serve};
use framegate_broker::Principal;
use futures_util::future::BoxFuture;

use crate::config::{Config, ConfigError, Origins};

/// Allows the setting only for TCP protocols. On an HTTP listener, any web page could act as the user.
pub(super) fn check(
    protocols: &[&'static ProtocolPlugin],
    config: &Config,
    origins: &Origins,
) -> Result<(), ConfigError> {
    for (name, section) in &config.listeners {
        let Some(user) = &section.anonymous_user else { continue };
        let kind = section.kind.as_deref().unwrap_or(name.as_str());
        let mut mounts = protocols.iter().flat_map(|protocol| protocol.mounts);
        if !mounts.any(|mount| mount.name == kind && matches!(mount.serve, Serve::Stream(_))) {
            let detail = "applies only to TCP protocols; for browsers, see auth.anonymous_read";
            return Err(origins.error(
                &format!("listeners.{name}.anonymous_user"),
                format!("{user:?}"),
                detail,
            ));
        }
    }
    Ok(())
}

/// Returns the authenticator for the connections of a listener whose `anonymous_user` is `user`.
pub(super) fn authenticator(users: Arc<dyn Authenticator>, user: Option<&str>) -> Arc<dyn Authenticator> {
    let Some(user) = user else { return users };
    // As with a certificate, the listener vouches for the name, so no password is checked.
    Arc::new(AnonymousUser { users, login: Credentials::Certificate(user.to_owned()) })
}

struct AnonymousUser {
    users: Arc<dyn Authenticator>,
    login: Credentials,
}

impl Authenticator for AnonymousUser {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        _: bool,
    ) -> BoxFuture<'a, Result<Principal, LoginError>> {
        let is_anonymous = matches!(credentials, Credentials::Anonymous);
        self.users.authenticate(if is_anonymous { &self.login } else { credentials }, false)
    }

    fn has_vhost(&self, vhost: &str) -> bool {
        self.users.has_vhost(vhost)
    }
}
