//! The identity service on an in-memory broker.

mod changes;
mod growth;
mod logins;
mod patterns;
mod scopes;
mod vhosts;

use std::sync::Arc;

use framegate_adaptor_api::session::{Authenticator as _, Credentials, LoginError, Secret};
use framegate_broker::{Broker, Config, Name, Principal};
use framegate_management::identity::{
    Change, Configured, Identity, IdentityError, Outcome, Password, PasswordHash, Permission,
};
use framegate_storage_memory::MemoryStore;

/// RabbitMQ's hash of the password `example`.
const EXAMPLE_HASH: &str = "sha256:AQIDBNqPWfLAx13X5LdOjl1zwluJG4uJHJr0NhW9OfRzXA2A";

struct Server {
    store: Arc<MemoryStore>,
    broker: Broker,
    identity: Arc<Identity>,
}

impl Server {
    /// Starts without any user.
    async fn open() -> Self {
        Self::start(Arc::new(MemoryStore::new()), Configured::new(["/"])).await
    }

    /// Starts with the configured administrator `root`.
    async fn secured() -> Self {
        Self::start(Arc::new(MemoryStore::new()), with_root("secret")).await
    }

    async fn start(store: Arc<MemoryStore>, configured: Configured) -> Self {
        let broker = Broker::start(store.clone(), Config::default()).expect("a broker");
        let identity = Identity::new(configured);
        identity.attach(&broker).await.expect("stored entries");
        Self { store, broker, identity }
    }

    async fn restart(self, configured: Configured) -> Self {
        self.broker.stop().await.expect("a clean stop");
        Self::start(self.store, configured).await
    }

    async fn apply_as(&self, actor: &str, changes: Vec<Change>) -> Result<Vec<Outcome>, IdentityError> {
        self.identity.apply(&admin(actor), changes).await
    }

    async fn apply(&self, changes: Vec<Change>) -> Vec<Outcome> {
        self.apply_as("root", changes).await.expect("valid changes")
    }

    async fn refusal(&self, changes: Vec<Change>) -> String {
        self.apply_as("root", changes).await.expect_err("invalid changes").to_string()
    }

    async fn login(&self, user: &str, password: &str) -> Result<Principal, LoginError> {
        let credentials = Credentials::Password { user: user.into(), password: Secret(password.into()) };
        self.identity.authenticate(&credentials, true).await
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

fn admin(user: &str) -> Principal {
    Principal::unrestricted(name(user))
}

fn with_root(password: &str) -> Configured {
    let mut configured = Configured::new(["/"]);
    let password = Password::Plain(password.into());
    configured.add_user(admin("root"), &password, vec![Permission::full("*")], Vec::new());
    configured
}

/// Defines a user whose password is `example`.
fn put_user(name: &str, tags: &[&str]) -> Change {
    let password = Password::Hash(PasswordHash::parse(EXAMPLE_HASH).expect("a hash"));
    Change::PutUser { name: name.into(), password, tags: Some(tags.iter().map(|&tag| tag.into()).collect()) }
}

fn set_password(name: &str, password: &str) -> Change {
    Change::PutUser { name: name.into(), password: Password::Plain(password.into()), tags: None }
}

fn allow_reading(user: &str, vhost: &str, pattern: &str) -> Change {
    Change::PutPermission { user: user.into(), permission: Permission::new(vhost, "", "", pattern) }
}

fn put_vhost(name: &str) -> Change {
    Change::PutVhost { name: name.into(), description: None, tags: None, default_queue_type: None }
}
