//! A configured app, and how it logs in to the broker.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::broker::{AccessRules, Name, NamePattern, Principal, VhostGrant};
use framegate_adaptor_api::{Authenticator, Credentials, HttpContext, LoginError, ServerState};

use crate::NAME;
use crate::channel::Channel;
use crate::registry::{Registry, Socket};
use crate::settings::AppSettings;
use crate::signature::Verifier;
use crate::webhook::Webhooks;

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
    leave_delay: OnceLock<Duration>,
    /// The connected clients, by the address of their socket.
    sockets: Mutex<HashMap<usize, Arc<Socket>>>,
    /// Set once a reload has replaced or removed the app.
    is_retired: AtomicBool,
}

impl App {
    pub(crate) fn new(settings: AppSettings, state: &ServerState) -> Self {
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
            leave_delay: OnceLock::new(),
            sockets: Mutex::default(),
            is_retired: AtomicBool::new(false),
            settings,
        }
    }

    pub(crate) fn start(&self, context: &HttpContext) {
        self.leave_delay.get_or_init(|| context.broker.leave_delay());
        self.webhooks.start(context);
    }

    /// Stops the webhooks, and wakes the connections, which then close.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        self.webhooks.stop();
        self.sockets.locked().values().for_each(|socket| socket.wake());
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    pub(crate) fn add_socket(&self, socket: &Arc<Socket>) {
        self.sockets.locked().insert(Arc::as_ptr(socket).addr(), Arc::clone(socket));
        if self.is_retired() {
            socket.wake();
        }
    }

    pub(crate) fn remove_socket(&self, socket: &Arc<Socket>) {
        self.sockets.locked().remove(&Arc::as_ptr(socket).addr());
    }

    pub(crate) fn channel(&self, name: &str) -> Result<Channel, String> {
        Channel::parse(name, &self.topic_prefix)
    }

    pub(crate) fn vhost(&self, listener_vhost: &Name) -> Name {
        self.vhost.as_ref().unwrap_or(listener_vhost).clone()
    }

    pub(crate) fn registry(&self, vhost: &Name) -> Arc<Registry> {
        let mut registries = self.registries.locked();
        let leave_delay = self.leave_delay.get().copied().unwrap_or_default();
        let create = || Arc::new(Registry::new(Arc::clone(&self.webhooks), leave_delay));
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
