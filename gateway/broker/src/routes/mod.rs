//! Routes, which forward messages from a topic pattern or queue to a queue, job queue or topic.
//!
//! Each route has a task that pulls from a queue, evaluates the filter and asks the shard to move the
//! messages. A route from a topic pulls from its *backlog*, an internal queue that is bound to the pattern,
//! so a slow target neither loses events nor blocks their publishers. One supervisor per vhost stores the
//! definitions and serializes changes.
//!
//! A route that leaves its vhost or names an exchange is a *relay*, which a protocol's plugin runs. A *bridge* is a
//! relay to or from a broker that has only topics.

#[allow(missing_docs, reason = "internal to the workspace")]
pub mod bridge;
mod bridge_task;
mod cycle;
mod error;
mod explain;
mod forwarder;
mod hooks;
mod refused_queue;
#[allow(missing_docs, reason = "internal to the workspace")]
pub mod relay;
mod relay_task;
mod session;
mod similar;
mod spec;
mod status;
mod store;
mod supervisor;
mod transfer;
mod url;
mod vhost_tokens;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use tokio::sync::{Mutex, mpsc, oneshot, watch};

use self::bridge_task::Bridges;
use self::relay_task::Transports;
use self::spec::End;
use self::store::RouteStore;
use self::supervisor::{Command, Responder, Supervisor};
use crate::access::Principal;
use crate::handle::Broker;
use crate::types::error::{BrokerError, Kind};
use crate::types::name::Name;

pub use crate::types::route::Endpoint;
pub use error::RouteError;
pub use hooks::{Predicate, RouteHooks};
pub use spec::{RouteSpec, validate};
pub use status::{RouteInfo, RouteOrigin, RouteState};
pub use supervisor::Startup;
pub use transfer::Moved;
pub use url::RemoteUrl;

/// The running routes of a broker. Dropping the value stops them and keeps their definitions.
///
/// # Examples
///
/// ```
/// # use framegate_broker::{Broker, Name, Principal};
/// use framegate_broker::routes::{RouteError, RouteHooks, RouteSpec, Routes, Startup};
///
/// # async fn example(broker: &Broker, user: &Principal) -> Result<(), RouteError> {
/// let vhosts = [Name::from_static("/")];
/// let routes = Routes::start(broker, &vhosts, &[], Startup::default(), RouteHooks::default()).await?;
/// routes.add(user, RouteSpec::new("topic:orders.#".parse()?, "jobs:emails".parse()?)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Default)]
pub struct Routes {
    /// Locked while a supervisor starts or stops, so that a vhost never has two.
    supervisors: Mutex<BTreeMap<Name, mpsc::Sender<Command>>>,
    /// `None` in the default value, which has no vhosts.
    broker: Option<Broker>,
    keeps_obsolete: bool,
    transports: Transports,
}

impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Routes").field("supervisors", &self.supervisors).finish_non_exhaustive()
    }
}

impl Routes {
    /// Starts the stored and `configured` routes of `vhosts`, and by default removes those that are no longer
    /// configured. Call it once per broker, on a Tokio runtime with timers.
    ///
    /// # Errors
    /// Fails if the stored routes cannot be read, or if a newly configured route cannot be added and `startup`
    /// does not keep obsolete routes.
    pub async fn start(
        broker: &Broker,
        vhosts: &[Name],
        configured: &[RouteSpec],
        startup: Startup,
        hooks: RouteHooks,
    ) -> Result<Self, RouteError> {
        let mut supervisors = BTreeMap::new();
        let transports = Transports { hooks, ..Transports::default() };
        for vhost in vhosts {
            let specs = specs_of(vhost, configured);
            let supervisor = Supervisor::recover(broker, vhost, specs, startup, &transports).await?;
            supervisors.insert(vhost.clone(), supervisor.spawn());
        }
        let broker = Some(broker.clone());
        Ok(Self {
            supervisors: Mutex::new(supervisors),
            broker,
            keeps_obsolete: startup.keeps_obsolete,
            transports,
        })
    }

    /// Creates the endpoints of the held routes, and starts them. This is idempotent.
    pub async fn release(&self) -> Result<(), RouteError> {
        self.call_all(&|_, reply| Command::Release(reply)).await
    }

    /// Starts the relays, which wait until the server can connect them to its vhosts.
    pub fn set_dialer(&self, dialer: relay::Dialer) {
        self.transports.dialer.send_replace(Some(dialer));
    }

    /// Starts the bridges, which wait until the server has prepared their protocol.
    pub fn set_bridge_runner(&self, runner: bridge::Runner) {
        let bridges = self.broker.clone().map(|broker| Bridges { broker, runner });
        self.transports.bridges.send_replace(bridges);
    }

    /// Makes the configured routes of every vhost equal to `configured`, which must have passed [`validate`].
    /// An event that is published while its route is replaced may be forwarded by both versions.
    ///
    /// # Errors
    /// Returns the first error of a route that cannot be added. That vhost keeps the routes that were not
    /// replaced.
    pub async fn reconcile(&self, configured: &[RouteSpec]) -> Result<(), RouteError> {
        self.call_all(&|vhost, reply| {
            Command::Reconcile(specs_of(vhost, configured), RouteOrigin::Config, reply)
        })
        .await
    }

    /// Adds routes that have passed [`validate`], and replaces those of the same names as [`Self::reconcile`] does. It
    /// checks no permissions, and does not wait for a relay.
    ///
    /// # Errors
    /// Returns the first error of a route that cannot be added. The route that it was to replace goes on.
    pub async fn put_all(&self, vhost: &Name, specs: &[RouteSpec]) -> Result<(), RouteError> {
        let command = |reply| Command::Reconcile(specs_of(vhost, specs), RouteOrigin::Api, reply);
        self.call(&Principal::unrestricted(Name::from_static("routes")), vhost, command).await
    }

    /// Sends a command to the supervisor of every vhost, and returns the first error.
    async fn call_all(
        &self,
        command: &(dyn Fn(&Name, Responder<()>) -> Command + Sync),
    ) -> Result<(), RouteError> {
        let supervisors = self.supervisors.lock().await.clone();
        let mut result = Ok(());
        for (vhost, supervisor) in supervisors {
            let (reply, response) = oneshot::channel();
            // A supervisor that does not answer belongs to a vhost that has been removed.
            if supervisor.send(command(&vhost, reply)).await.is_ok() {
                result = result.and(response.await.unwrap_or(Ok(())));
            }
        }
        result
    }

    /// Starts the stored routes of a vhost after [`add_vhost`](crate::Admin::add_vhost). This is idempotent.
    ///
    /// # Errors
    /// Fails if the broker does not serve the vhost, or if the stored routes cannot be read.
    pub async fn add_vhost(&self, vhost: &Name) -> Result<(), RouteError> {
        let broker = self.broker.as_ref().filter(|broker| broker.has_vhost(vhost));
        let broker = broker.ok_or_else(|| vhost_not_found(vhost))?;
        let mut supervisors = self.supervisors.lock().await;
        if !supervisors.contains_key(vhost) {
            let startup = Startup { keeps_obsolete: self.keeps_obsolete, is_held: false };
            let supervisor =
                Supervisor::recover(broker, vhost, Vec::new(), startup, &self.transports).await?;
            supervisors.insert(vhost.clone(), supervisor.spawn());
        }
        Ok(())
    }

    /// Stops the routes of a vhost. [Removing it](crate::Admin::remove_vhost) then deletes their definitions.
    ///
    /// The queues that its relays have bound elsewhere are deleted in the background, with their messages.
    pub async fn remove_vhost(&self, vhost: &Name) {
        let mut supervisors = self.supervisors.lock().await;
        let (notify, stopped) = oneshot::channel();
        if let Some(supervisor) = supervisors.remove(vhost)
            && supervisor.send(Command::Stop(notify)).await.is_ok()
        {
            let _ = stopped.await;
        }
        // A vhost that was deleted while its shard had no owner has no supervisor, so the store is read.
        if let Some(broker) = &self.broker
            && let Ok(routes) = RouteStore::new(broker, vhost).load().await
        {
            relay_task::release_all(routes, self.transports.clone());
        }
    }

    /// Deletes the relays to and from deleted vhosts, with their backlogs, so that a new vhost of the same name
    /// exchanges no messages with them. Configured routes stay.
    ///
    /// # Errors
    /// Fails if the broker has stopped.
    pub async fn detach_vhosts(&self, vhosts: Vec<Name>) -> Result<(), RouteError> {
        let vhosts = Arc::<[Name]>::from(vhosts);
        self.call_all(&|_, reply| Command::Detach(Arc::clone(&vhosts), reply)).await
    }

    /// Adds a route and creates its endpoints, and returns once both are durable. This is idempotent.
    ///
    /// A relay from a topic or exchange outside its vhost is given 5 seconds to bind its queue there. It is
    /// [blocked](RouteState::Blocked) until it has.
    ///
    /// # Errors
    /// Fails if the route is invalid, closes a cycle or reuses a name, or if `principal` may not read the
    /// source, write to the target and configure both. Only an administrator may name a remote broker.
    pub async fn add(&self, principal: &Principal, spec: RouteSpec) -> Result<RouteInfo, RouteError> {
        let (mut route, progress) = self.add_unbound(principal, spec).await?;
        if route.spec.copies() && !route.spec.source().is_own {
            route.error = relay_task::wait_until_bound(progress).await.blocker();
            route.state = if route.error.is_some() { RouteState::Blocked } else { RouteState::Running };
        }
        Ok(route)
    }

    /// Like [`Self::add`], but does not wait for a relay. During an import at startup, none can connect yet.
    pub async fn add_unbound(
        &self,
        principal: &Principal,
        spec: RouteSpec,
    ) -> Result<(RouteInfo, watch::Receiver<relay::Progress>), RouteError> {
        self.check(principal, &spec)?;
        self.call(principal, &Name::new(spec.vhost())?, |reply| {
            Command::Add(Box::new(spec.normalized()), reply)
        })
        .await
    }

    /// Replaces a route with one of the same name, as [`Self::put_all`] does.
    ///
    /// # Errors
    /// Fails unless `principal` may delete the old route and [add](Self::add) the new one, or if the route is no longer
    /// as in `old`. The route then goes on as it is.
    pub async fn replace(
        &self,
        principal: &Principal,
        old: &RouteInfo,
        spec: RouteSpec,
    ) -> Result<(), RouteError> {
        old.spec.authorize(principal)?;
        if old.state == RouteState::Draining {
            return Err(RouteError::NotFound(old.spec.name()));
        }
        if old.origin == RouteOrigin::Config {
            return Err(RouteError::Configured(old.spec.name()));
        }
        self.check(principal, &spec)?;
        let specs = Box::new([old.spec.clone(), spec.normalized()]);
        self.call(principal, &Name::new(spec.vhost())?, |reply| Command::Replace(specs, reply)).await
    }

    fn check(&self, principal: &Principal, spec: &RouteSpec) -> Result<(), RouteError> {
        spec.authorize(principal)?;
        spec.check(&self.transports.hooks)?;
        if let Some(broker) = &self.broker {
            spec.authorize_forwarding(broker.shared(), principal, &self.transports.hooks)?;
        }
        Ok(())
    }

    /// Deletes a route. A route from a topic or exchange still forwards its backlog, unless `force` discards that.
    ///
    /// # Errors
    /// Fails if the route does not exist or is configured, or if `principal` could not have added it.
    pub async fn delete(
        &self,
        principal: &Principal,
        vhost: &Name,
        name: &str,
        force: bool,
    ) -> Result<(), RouteError> {
        let command =
            |reply| Command::Delete { principal: principal.clone(), name: name.to_owned(), force, reply };
        self.call(principal, vhost, command).await
    }

    /// Lists the routes whose endpoints `principal` may see, oldest first.
    ///
    /// # Errors
    /// Fails if the vhost does not exist or `principal` has no access to it.
    pub async fn list(&self, principal: &Principal, vhost: &Name) -> Result<Vec<RouteInfo>, RouteError> {
        let mut routes = self.call(principal, vhost, Command::List).await?;
        let is_visible = |end: End<'_>| match end.url {
            Some(_) => principal.may_monitor(),
            None => principal.may_see(end.endpoint.kind(), end.endpoint.name(), end.vhost),
        };
        routes.retain(|route| is_visible(route.spec.source()) && is_visible(route.spec.target()));
        Ok(routes)
    }

    async fn call<T>(
        &self,
        principal: &Principal,
        vhost: &Name,
        command: impl FnOnce(oneshot::Sender<Result<T, RouteError>>) -> Command,
    ) -> Result<T, RouteError> {
        principal.check_vhost(vhost)?;
        let supervisor =
            self.supervisors.lock().await.get(vhost).cloned().ok_or_else(|| vhost_not_found(vhost))?;
        let (reply, response) = oneshot::channel();
        supervisor.send(command(reply)).await.map_err(|_| BrokerError::Stopping)?;
        response.await.map_err(|_| BrokerError::Stopping)?
    }
}

fn specs_of(vhost: &Name, configured: &[RouteSpec]) -> Vec<RouteSpec> {
    configured.iter().filter(|spec| *vhost == spec.vhost()).map(RouteSpec::normalized).collect()
}

fn vhost_not_found(vhost: &Name) -> BrokerError {
    BrokerError::NotFound { kind: Kind::Vhost, name: vhost.clone(), vhost: vhost.clone() }
}
