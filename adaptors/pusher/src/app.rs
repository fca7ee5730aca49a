//! A configured app, and how it logs in to the broker.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use framegate_adaptor_api::broker::{AccessRules, Grant, Name, NamePattern, Principal};
use framegate_adaptor_api::{Authenticator, Credentials, LoginError, ServerState};

use crate::NAME;
use crate::channel::Channel;
use crate::membership::Scope;
use crate::settings::AppSettings;
use crate::signature::Verifier;
use crate::webhook::Webhooks;

pub(crate) struct App {
    pub(crate) id: Name,
    pub(crate) settings: AppSettings,
    pub(crate) verifier: Verifier,
    pub(crate) webhooks: Arc<Webhooks>,
    topic_prefix: String,
    vhost: Option<Name>,
    /// The login of an app without a `user`. Its vhost and its prefix confine it.
    built_in_login: Principal,
    /// That login as all WebSockets share it.
    built_in_socket_login: Principal,
    /// Set once a reload has replaced or removed the app.
    is_retired: AtomicBool,
}

impl App {
    pub(crate) fn new(settings: AppSettings, state: &ServerState) -> Self {
        let all = NamePattern::new("").ok();
        let topics = AccessRules::new(None, all.clone(), all);
        let grant =
            Grant::by_kind(Name::from_static("*"), AccessRules::default(), topics, AccessRules::default());
        let name = Name::new(&format!("{NAME}:{}", settings.id)).unwrap_or_default();
        let built_in_login = Principal::new(name, Vec::new(), vec![grant]).with_protocol(NAME);
        Self {
            id: Name::new(&settings.id).unwrap_or_default(),
            verifier: Verifier::new(&settings.key, &settings.secret),
            webhooks: Arc::new(Webhooks::new(&settings, state)),
            topic_prefix: settings.topic_prefix(),
            vhost: settings.vhost.as_deref().and_then(|vhost| Name::new(vhost).ok()),
            built_in_socket_login: socket_login(built_in_login.clone()),
            built_in_login,
            is_retired: AtomicBool::new(false),
            settings,
        }
    }

    /// Stops the webhooks. The connections close when they are next woken.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        self.webhooks.stop();
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    pub(crate) fn channel(&self, name: &str) -> Result<Channel, String> {
        Channel::parse(name, &self.topic_prefix)
    }

    pub(crate) fn scope(&self, listener_vhost: &Name) -> Scope {
        Scope { app: self.id.clone(), vhost: self.vhost.as_ref().unwrap_or(listener_vhost).clone() }
    }

    /// As with a certificate, the configuration vouches for the name, so no password is checked.
    pub(crate) fn credentials(&self) -> Credentials {
        Credentials::Certificate(
            self.settings.user.clone().unwrap_or_else(|| self.built_in_login.name().to_string()),
        )
    }

    pub(crate) async fn log_in(&self, users: &dyn Authenticator) -> Result<Principal, LoginError> {
        let Some(user) = &self.settings.user else { return Ok(self.built_in_login.clone()) };
        // With `auth.any_certificate`, an unknown name would log in with the permissions of devices.
        if users.principals(user, false).is_some_and(|principals| principals.is_empty()) {
            return Err(LoginError::Refused);
        }
        users.authenticate(&self.credentials(), false).await
    }

    /// Describes a failed login for the operator, with the user or the vhost that is at fault.
    pub(crate) fn describe_login_error(&self, error: &LoginError) -> String {
        let reason = match (error, &self.settings.user) {
            (LoginError::Refused, Some(user)) => {
                format!("user '{user}' does not exist, or is limited to loopback")
            }
            _ => error.to_string(),
        };
        format!("the Pusher app '{}' cannot log in: {reason}", self.settings.id)
    }

    pub(crate) fn check_data_size(&self, data: &str) -> Result<(), String> {
        let bytes = data.len();
        let max = self.settings.data_bytes_max();
        if bytes > max {
            return Err(format!("data has {bytes} bytes, but the app's data_bytes_max is {max}"));
        }
        Ok(())
    }
}

/// Logs a WebSocket in as its app.
pub(crate) struct AppAuthenticator {
    pub(crate) app: Arc<App>,
    pub(crate) users: Arc<dyn Authenticator>,
}

impl Authenticator for AppAuthenticator {
    fn authenticate<'a>(
        &'a self,
        _: &'a Credentials,
        _: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        Box::pin(async move {
            if self.app.settings.user.is_none() {
                return Ok(self.app.built_in_socket_login.clone());
            }
            self.app.log_in(&*self.users).await.map(socket_login)
        })
    }
}

/// Restricts an app's login for its WebSockets. The key is public, so any page may connect. It must neither create
/// topics by subscribing, nor use all connections of the vhost.
fn socket_login(login: Principal) -> Principal {
    login.anonymous_reader().possibly_forged()
}
