//! The configured apps, and how each logs in to the broker.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::broker::{AccessRules, Name, NamePattern, Principal, VhostGrant};
use framegate_adaptor_api::{Authenticator, Credentials, LoginError, ServerState, tracing};
use serde_json::Value;

use crate::NAME;
use crate::channel::Channel;
use crate::registry::Registry;
use crate::settings::{self, AppSettings};
use crate::signature::Verifier;
use crate::webhook::Webhooks;

/// The apps of a shard, which all its listeners share.
pub(crate) struct Apps(Vec<Arc<App>>);

impl Apps {
    pub(crate) fn get(state: &ServerState, section: &Value) -> Arc<Self> {
        state.get_or_init(|| {
            // The server has validated the section, but a secret's file may have disappeared since.
            let apps = settings::read(section).unwrap_or_else(|error| {
                tracing::error!("cannot read protocols.pusher: {error}");
                Vec::new()
            });
            if apps.is_empty() {
                tracing::warn!(
                    "the Pusher listener refuses every client; add an app to protocols.pusher.apps"
                );
            }
            Self(apps.into_iter().map(|settings| Arc::new(App::new(settings, state))).collect())
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<App>> {
        self.0.iter()
    }
}

pub(crate) struct App {
    pub(crate) settings: AppSettings,
    pub(crate) verifier: Verifier,
    pub(crate) webhooks: Arc<Webhooks>,
    topic_prefix: String,
    vhost: Option<Name>,
    /// The login of an app without a `user`. Its vhost and its prefix confine it.
    built_in_login: Principal,
    /// One registry per vhost, because an app without a configured vhost uses each listener's vhost.
    registries: Mutex<HashMap<Name, Arc<Registry>>>,
}

impl App {
    fn new(settings: AppSettings, state: &ServerState) -> Self {
        let all = NamePattern::new("").ok();
        let topics = AccessRules::new(None, all.clone(), all);
        let grant = VhostGrant::by_kind(
            Name::from_static("*"),
            AccessRules::default(),
            topics,
            AccessRules::default(),
        );
        let name = Name::new(&format!("{NAME}:{}", settings.id)).unwrap_or_default();
        Self {
            verifier: Verifier::new(&settings.key, &settings.secret),
            webhooks: Arc::new(Webhooks::new(&settings, state)),
            topic_prefix: settings.topic_prefix(),
            vhost: settings.vhost.as_deref().and_then(|vhost| Name::new(vhost).ok()),
            built_in_login: Principal::with_grants(name, Vec::new(), vec![grant]).with_protocol(NAME),
            registries: Mutex::default(),
            settings,
        }
    }

    pub(crate) fn channel(&self, name: &str) -> Result<Channel, String> {
        Channel::parse(name, &self.topic_prefix)
    }

    pub(crate) fn vhost(&self, listener_vhost: &Name) -> Name {
        self.vhost.as_ref().unwrap_or(listener_vhost).clone()
    }

    pub(crate) fn registry(&self, vhost: &Name) -> Arc<Registry> {
        let mut registries = self.registries.locked();
        let create = || Arc::new(Registry::new(Arc::clone(&self.webhooks)));
        Arc::clone(registries.entry(vhost.clone()).or_insert_with(create))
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
            // The key is public, so any page may connect. It must neither create topics by subscribing, nor use all
            // connections of the vhost.
            self.app.log_in(&*self.users).await.map(|login| login.anonymous_reader().possibly_forged())
        })
    }
}
