//! Tells an authenticator which client is logging in. The public trait has no parameter for that.

use std::net::IpAddr;

use framegate_broker::Name;

tokio::task_local! {
    static CLIENT: LoginClient;
}

/// What the server knows of a client besides its credentials.
#[derive(Debug, Clone, Default)]
pub struct LoginClient {
    /// The protocol's name.
    pub protocol: &'static str,
    /// The client's address, which a trusted proxy may have reported.
    pub address: Option<IpAddr>,
    /// The client id, in a protocol that has one.
    pub client_id: Option<String>,
    /// The vhost that the client wants to use.
    pub vhost: Option<Name>,
    /// Whether the client has yet to name its vhost, and will then log in again.
    pub is_provisional: bool,
    /// Whether the login is that of an HTTP request, which occupies its listener while it waits.
    pub is_request: bool,
}

impl LoginClient {
    /// Names only the vhost. The authenticator of an HTTP route adds the rest.
    #[must_use]
    pub fn in_vhost(vhost: Name) -> Self {
        Self { vhost: Some(vhost), ..Self::default() }
    }

    /// Runs a login, during which [`current`](Self::current) returns this client.
    pub fn scope<F: Future>(self, login: F) -> impl Future<Output = F::Output> {
        CLIENT.scope(self, login)
    }

    /// Returns the client of the running login, if its caller has named one.
    #[must_use]
    pub fn current() -> Option<Self> {
        CLIENT.try_with(Clone::clone).ok()
    }
}
