//! Async access to the broker for HTTP handlers, with the same admission control as sessions.

use std::sync::Arc;

use axum::http::HeaderMap;
use framegate_broker::{
    Broker, BrokerError, Connection, Name, Outbox, Principal, Publish, Published, Queries, Reply, Request,
    Role, Subscribe, Subscription,
};

use super::listener::ListenerInfo;
use crate::plugin::per_vhost::PerVhost;
use crate::plugin::registry::Adaptors;
use crate::plugin::state::ServerState;
use crate::plugin::views::Views;
use crate::session::auth::Authenticator;
use crate::session::budget::UnfinishedBudget;
use crate::session::login_client::LoginClient;
use crate::session::{Credentials, LoginError, Secret};

/// The dependencies of a plugin's HTTP routes and of its task. Cheap to clone.
#[derive(Clone)]
pub struct HttpContext {
    /// The broker.
    pub broker: Broker,
    /// Checks credentials.
    pub authenticator: Arc<dyn Authenticator>,
    /// Adaptors by name.
    pub adaptors: Adaptors,
    /// The state shared by the whole server.
    pub state: ServerState,
    /// The server's memory budget for incomplete messages.
    pub budget: UnfinishedBudget,
    /// The listener and its `anonymous_user`.
    pub listener: Arc<ListenerInfo>,
    /// Vhost of the listener.
    pub vhost: Name,
    /// Whether the listener started with anonymous access; see [`allows_anonymous`](Self::allows_anonymous).
    pub anonymous: bool,
    /// The plugin's section of the configuration; `Null` when absent.
    pub settings: Arc<serde_json::Value>,
    /// Largest message in frame bytes.
    pub message_bytes_max: usize,
    /// Becomes `true` at shutdown, when streaming responses must end.
    pub stopping: tokio::sync::watch::Receiver<bool>,
    /// The name and address of each listener, for status pages.
    pub listeners: Arc<std::sync::OnceLock<Vec<(String, String)>>>,
    /// The protocols' status reports for the console.
    pub views: Views,
}

impl HttpContext {
    /// Returns the state shared by the whole server.
    #[must_use]
    pub fn state(&self) -> &ServerState {
        &self.state
    }

    /// Returns the listener's name in the configuration, such as `syslog-http`.
    #[must_use]
    pub fn listener(&self) -> &'static str {
        self.listener.name
    }

    /// Returns whether requests without credentials are served now. Creating the first user ends that.
    #[must_use]
    pub fn allows_anonymous(&self) -> bool {
        self.anonymous && self.authenticator.allows_anonymous()
    }

    /// Returns the `T` that all listeners of this vhost share, calling `init` if there is none.
    ///
    /// The server keeps only a weak reference, so `T` may hold this context.
    pub fn per_vhost<T: Send + Sync + 'static>(&self, init: impl FnOnce() -> Arc<T>) -> Arc<T> {
        self.state().get_or_init(PerVhost::new).of(self, init)
    }

    /// Returns broker time in ms, for comparison with the times in envelopes and jobs.
    #[must_use]
    pub fn broker_now_ms(&self) -> u64 {
        crate::time::now_ms().saturating_add_signed(self.broker.clock_offset_ms())
    }

    /// Authenticates a request by its `Authorization` header (Bearer or Basic), or else by `query_token`. A request
    /// without credentials acts as the listener's `anonymous_user`, if it has one.
    ///
    /// # Errors
    /// `Refused` for invalid credentials, `Required` for missing ones.
    pub async fn client(&self, headers: &HeaderMap, query_token: Option<&str>) -> Result<Client, LoginError> {
        self.client_for(None, headers, query_token).await
    }

    /// Like [`client`](Self::client), and tells a login service which `vhost` the request names. The route still
    /// validates the name and selects that vhost.
    pub async fn client_for(
        &self,
        vhost: Option<&str>,
        headers: &HeaderMap,
        query_token: Option<&str>,
    ) -> Result<Client, LoginError> {
        let logins = self.listener.logins.as_ref().unwrap_or(&self.authenticator);
        let known = match authorization(headers) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
                logins.authenticate_now(Some(token.trim()), self.anonymous)
            }
            Some(_) => None,
            None => logins.authenticate_now(query_token, self.anonymous),
        };
        let principal = match known {
            Some(principal) => principal,
            None => {
                let credentials = credentials_of(headers, query_token);
                let vhost = vhost.and_then(|name| Name::new(name).ok()).unwrap_or_else(|| self.vhost.clone());
                let login = logins.authenticate(&credentials, self.anonymous);
                LoginClient::in_vhost(vhost).scope(login).await?
            }
        };
        Ok(Client { broker: self.broker.clone(), principal, vhost: self.vhost.clone() })
    }
}

/// Returns the scheme of the `Authorization` header, and the text after it.
fn authorization(headers: &HeaderMap) -> Option<(&str, &str)> {
    headers.get(axum::http::header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')
}

/// Reads the credentials of an HTTP request.
#[must_use]
pub fn credentials_of(headers: &HeaderMap, query_token: Option<&str>) -> Credentials {
    use base64::Engine as _;
    match authorization(headers) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            Credentials::Token(Secret(token.trim().to_owned()))
        }
        Some((scheme, encoded)) if scheme.eq_ignore_ascii_case("basic") => {
            let decoded = base64::engine::general_purpose::STANDARD.decode(encoded.trim()).ok();
            let text = decoded.and_then(|d| String::from_utf8(d).ok()).unwrap_or_default();
            let (user, password) = text.split_once(':').unwrap_or((&text, ""));
            Credentials::Password { user: user.to_owned(), password: Secret(password.to_owned()) }
        }
        Some(_) => Credentials::Token(Secret(String::new())),
        None => match query_token {
            Some(token) => Credentials::Token(Secret(token.to_owned())),
            None => Credentials::Anonymous,
        },
    }
}

/// One principal's access to the broker in one vhost. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    /// The broker.
    pub broker: Broker,
    /// The authenticated user.
    pub principal: Principal,
    /// The vhost that requests apply to.
    pub vhost: Name,
}

impl Client {
    /// Checks that the user has a grant in the vhost. Routes that answer without calling the broker need
    /// this, and so do routes that select another vhost: the request then ends if it loses a right there.
    ///
    /// # Errors
    /// `Forbidden` otherwise.
    pub fn check_vhost(&self) -> Result<(), BrokerError> {
        super::revocation::watch_vhost(&self.vhost);
        self.principal.check_vhost(&self.vhost)
    }

    /// Lists a request that a route refuses without asking the broker among the recent problems.
    pub fn report_refusal(&self, error: &BrokerError) {
        self.broker.report_refusal(&self.principal, &self.vhost, error);
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    /// Returns the broker's error.
    pub async fn call(&self, request: Request) -> Result<Reply, BrokerError> {
        self.broker.call(&self.principal, &self.vhost, request).await
    }

    /// Returns the user's queries, such as `queue(name)`.
    #[must_use]
    pub fn queries(&self) -> Queries<'_> {
        self.broker.admin().queries(&self.principal, &self.vhost)
    }

    /// Publishes a message and waits for its confirm.
    ///
    /// # Errors
    /// Returns the broker's error.
    pub async fn publish(&self, publish: Publish) -> Result<Published, BrokerError> {
        let request = Request::Publish(Publish { answer: framegate_broker::Answer::Reply, ..publish });
        match self.broker.call(&self.principal, &self.vhost, request).await? {
            Reply::Published(published) => Ok(published),
            _ => Ok(Published::default()),
        }
    }

    /// Publishes several messages atomically and waits for their confirm. [`Reply::published`] has their results.
    ///
    /// # Errors
    /// Returns the broker's error. An engine may have stored some of the messages.
    pub async fn publish_all(&self, publishes: Vec<Publish>) -> Result<Reply, BrokerError> {
        let request = |publish, answer| Request::Publish(Publish { answer, ..publish });
        let request = match <[Publish; 1]>::try_from(publishes) {
            Ok([publish]) => request(publish, framegate_broker::Answer::Reply),
            Err(publishes) if publishes.is_empty() => return Ok(Reply::Atomic(Vec::new())),
            Err(publishes) => Request::Atomic(
                publishes
                    .into_iter()
                    .map(|publish| request(publish, framegate_broker::Answer::None))
                    .collect(),
            ),
        };
        self.broker.call(&self.principal, &self.vhost, request).await
    }

    /// Subscribes to topics.
    ///
    /// # Errors
    /// Returns the broker's error.
    pub async fn subscribe(&self, request: Subscribe) -> Result<Subscription, BrokerError> {
        self.broker.subscribe(&self.principal, &self.vhost, request).await
    }

    /// Opens a broker connection, for example to consume a queue.
    ///
    /// # Errors
    /// Returns the broker's error.
    pub fn connect(&self, label: &str) -> Result<(Connection, Outbox), BrokerError> {
        self.broker.connect(&self.principal, &self.vhost, label, Role::Client)
    }
}
