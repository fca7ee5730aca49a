//! Declares queues and sets policies so that their dead letters have a target.
//!
//! A missing dead-letter queue is created first, because a policy can dead-letter messages at once. A missing
//! dead-letter exchange is refused, because a new one would have no bindings. RabbitMQ's API and imports accept
//! both, as RabbitMQ does, so they do not come here.

use framegate_broker::policy::Policy;
use framegate_broker::{
    Access, BrokerError, Define, Kind, Name, Principal, Query, QueueProperties, QueueSpec, Reply, Request,
};

use super::VhostAdmin;
use crate::{Error, Queue, Role};

impl VhostAdmin {
    /// Declares a queue, and its dead-letter queue if that is missing. Returns the former.
    pub async fn declare_queue(&self, spec: QueueSpec) -> Result<Queue, Error> {
        self.caller.require(Role::Operator)?;
        self.client.principal.check(Access::Configure, Kind::Queue, &spec.name, self.name())?;
        let QueueProperties { dead_letter_exchange, dead_letter_key, .. } = &spec.properties;
        let missing =
            self.missing_target(dead_letter_exchange.as_deref(), dead_letter_key.as_deref()).await?;
        if let Some(target) = missing.filter(|target| *target != spec.name) {
            // A redeclaration with other settings must fail before it creates anything.
            if self.has_queue(&spec.name).await? {
                self.define_queue(spec.clone()).await?;
            }
            self.create_target(target).await?;
        }
        self.define_queue(spec).await
    }

    /// Like [`Self::put_policy`], but also declares the policy's dead-letter queue if that is missing.
    pub async fn put_policy_with_target(&self, policy: Policy) -> Result<bool, Error> {
        self.authorize_policy(&policy)?;
        let text = |key: &str| policy.definition().get(key)?.as_str();
        let exchange = text("dead-letter-exchange");
        let key = text("dead-letter-routing-key");
        if let Some(target) = self.missing_target(exchange, key).await? {
            self.create_target(target).await?;
        }
        self.put_policy(policy).await
    }

    /// Returns the dead-letter queue if it is missing, and fails if the dead-letter exchange is.
    async fn missing_target(&self, exchange: Option<&str>, key: Option<&str>) -> Result<Option<Name>, Error> {
        match (exchange, key) {
            // The default exchange routes by the name of the queue.
            (Some(""), Some(key)) => {
                let queue = Name::declared(key)?;
                Ok((!self.has_queue(&queue).await?).then_some(queue))
            }
            (Some(exchange), _) => {
                if self.finds(Request::Define(Define::ExchangePassive(Name::new(exchange)?))).await? {
                    return Ok(None);
                }
                Err(Error::invalid(format!(
                    "the dead-letter exchange {exchange:?} does not exist: declare and bind it first; for a queue of \
                     that name, use --dead-letter-queue, or the exchange \"\" with the key {exchange:?}"
                )))
            }
            (None, _) => Ok(None),
        }
    }

    async fn create_target(&self, name: Name) -> Result<(), Error> {
        match self.define(Define::Queue(QueueSpec { name, durable: true, ..QueueSpec::default() })).await {
            // A stream has the name, or another client has just declared the queue.
            Err(error) if is_inequivalent(&error) => Ok(()),
            result => result.map(drop),
        }
    }

    async fn define_queue(&self, spec: QueueSpec) -> Result<Queue, Error> {
        let name = spec.name.clone();
        match self.define(Define::Queue(spec)).await {
            Ok(Reply::Queue(info)) => Ok(self.complete_queue(info).await),
            Ok(other) => Err(Error::unexpected(&other)),
            Err(error) if is_inequivalent(&error) && self.is_plain_target(&name).await => {
                let advice = "a missing dead-letter queue is created with default settings, so declare it before \
                              the queues that name it, or change it with a policy";
                Err(Error::new(error.status(), error.code(), format!("{error}; {advice}")))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether a queue has default settings, and another one names it as its dead-letter queue.
    async fn is_plain_target(&self, name: &Name) -> bool {
        let Ok(queues) = self.client.queries().queues().await else { return false };
        let is_source = |properties: &QueueProperties| {
            properties.dead_letter_exchange.as_deref() == Some("")
                && properties.dead_letter_key.as_ref() == Some(name)
        };
        queues.iter().any(|queue| queue.name == *name && queue.properties == QueueProperties::default())
            && queues.iter().any(|queue| is_source(&queue.properties))
    }

    async fn has_queue(&self, name: &Name) -> Result<bool, Error> {
        self.finds(Request::Query(Query::Queue(name.clone()))).await
    }

    /// Runs a lookup without the user's permissions, because dead letters may go to an object that is hidden.
    async fn finds(&self, lookup: Request) -> Result<bool, Error> {
        let principal = Principal::internal(self.client.principal.name().clone());
        match self.client.broker.call(&principal, self.name(), lookup).await {
            Ok(_) | Err(BrokerError::Locked { .. }) => Ok(true),
            Err(BrokerError::NotFound { kind: Kind::Queue | Kind::Exchange, .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

fn is_inequivalent(error: &Error) -> bool {
    matches!(error.broker(), Some(BrokerError::Inequivalent { .. }))
}
