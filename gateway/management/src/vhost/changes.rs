//! Changes the definitions, policies and limits of a vhost.

use framegate_broker::policy::{Policy, PolicyError, PolicyKind};
use framegate_broker::{Access, BindTarget, BindingSpec, Define, Kind, Name, Reply, Request};

use super::VhostAdmin;
use crate::{Error, Role};

impl VhostAdmin {
    /// Declares, deletes, binds, unbinds, purges or repositions an object.
    pub async fn define(&self, define: Define) -> Result<Reply, Error> {
        self.caller.require(Role::Operator)?;
        if let Define::DeleteGroup { topic, group }
        | Define::SeekGroup { topic, group, .. }
        | Define::GroupRetry { topic, group, .. } = &define
        {
            Box::pin(self.refuse_webhook_group(topic, group)).await?;
        }
        let client = self.client.clone();
        let entry = describe(&define);
        let change = Box::pin(async move { client.call(Request::Define(define)).await });
        match entry {
            Some((action, object)) => self.logged(action, &object, change).await,
            None => Ok(change.await?),
        }
    }

    /// Fails for the private group of an existing webhook, which records the events that the webhook is owed.
    pub(super) async fn refuse_webhook_group(&self, topic: &Name, group: &Name) -> Result<(), Error> {
        let Some(id) = group.as_str().strip_prefix("webhook-") else { return Ok(()) };
        let is_in_use = self
            .webhooks()
            .await
            .iter()
            .any(|webhook| webhook.id == id && webhook.source.as_deref() == Some(topic.as_str()));
        if !is_in_use {
            return Ok(());
        }
        // A caller who may not see the group learns nothing about the webhook.
        self.group(topic, group).await?;
        Err(Error::conflict(format!(
            "group '{group}' belongs to a webhook; delete the webhook with `framegate webhooks delete`, \
             or send events again with POST /v1/subscriptions/{id}/replay"
        )))
    }

    /// Changes a topic's retention. `None` keeps a limit, and `Some(None)` restores the server's default.
    pub async fn set_retention(
        &self,
        topic: &Name,
        age_ms_max: Option<Option<u64>>,
        bytes_max: Option<Option<u64>>,
    ) -> Result<(), Error> {
        self.caller.require(Role::Operator)?;
        self.client.principal.check(Access::Configure, Kind::Topic, topic, self.name())?;
        let store = self.policy_store();
        let name = topic.clone();
        let change = async move { store.set_topic_retention(&name, age_ms_max, bytes_max).await };
        self.logged("change retention", topic, change).await
    }

    /// Creates or replaces a policy, and returns whether it is new.
    ///
    /// A policy needs [`Role::PolicyMaker`], and an operator policy [`Role::Administrator`].
    pub async fn put_policy(&self, policy: Policy) -> Result<bool, Error> {
        let action = self.authorize_policy(&policy)?;
        let store = self.policy_store();
        let name = policy.name().clone();
        self.logged(action, &name, async move { store.put(policy).await }).await
    }

    /// Checks that the user may set a policy, and returns the action for the log.
    pub(super) fn authorize_policy(&self, policy: &Policy) -> Result<&'static str, Error> {
        let (role, action) = match policy.kind() {
            PolicyKind::Regular => (Role::PolicyMaker, "set policy"),
            _ => (Role::Administrator, "set operator policy"),
        };
        self.caller.require(role)?;
        self.policy_store().authorize(self.caller.principal(), Some(policy))?;
        Ok(action)
    }

    /// Deletes a policy, with the role that [`Self::put_policy`] needs.
    pub async fn delete_policy(&self, kind: PolicyKind, name: &str) -> Result<(), Error> {
        let (role, action) = match kind {
            PolicyKind::Regular => (Role::PolicyMaker, "delete policy"),
            _ => (Role::Administrator, "delete operator policy"),
        };
        self.caller.require(role)?;
        let store = self.policy_store();
        let policy = name.to_owned();
        let unknown = self.unknown_policy(name);
        store.authorize(self.caller.principal(), None)?;
        let change = async move { store.delete(kind, &policy).await?.then_some(()).ok_or(unknown) };
        self.logged(action, name, change).await
    }

    /// Sets or lifts the limit on the number of queues. This needs [`Role::Administrator`].
    pub async fn set_queues_max(&self, max: Option<u64>) -> Result<(), Error> {
        self.caller.require(Role::Administrator)?;
        let store = self.policy_store();
        let limit = max.map_or_else(|| "none".to_owned(), |max| max.to_string());
        self.logged("set queue limit", &limit, async move { store.set_max_queues(max).await }).await
    }
}

impl From<PolicyError> for Error {
    fn from(error: PolicyError) -> Self {
        match error {
            PolicyError::Broker(error) => error.into(),
            other => Self::invalid(other.to_string()),
        }
    }
}

/// Returns the action and the object for the log, or `None` if `define` changes nothing.
fn describe(define: &Define) -> Option<(&'static str, String)> {
    Some(match define {
        Define::ExchangePassive(_) | Define::QueuePassive(_) => return None,
        Define::Exchange(spec) => ("declare exchange", spec.name.to_string()),
        Define::DeleteExchange { name, .. } => ("delete exchange", name.to_string()),
        Define::Queue(spec) if define.declared_topic().is_some() => ("declare topic", spec.name.to_string()),
        Define::Queue(spec) => ("declare queue", spec.name.to_string()),
        Define::DeleteQueue { name, .. } => ("delete queue", name.to_string()),
        Define::Purge(name) => ("purge queue", name.to_string()),
        Define::Bind(spec) => ("add binding", describe_binding(spec)),
        Define::Unbind(spec) => ("delete binding", describe_binding(spec)),
        Define::Topic(spec) => ("declare topic", spec.name.to_string()),
        Define::DeleteTopic(name) => ("delete topic", name.to_string()),
        Define::Group(spec) => ("declare group", format!("{} of {}", spec.name, spec.topic)),
        Define::DeleteGroup { topic, group } => ("delete group", format!("{group} of {topic}")),
        Define::SeekGroup { topic, group, to } => ("seek group", format!("{group} of {topic} to {to:?}")),
        Define::GroupRetry { topic, group, .. } | Define::GroupFilter { topic, group, .. } => {
            ("change group", format!("{group} of {topic}"))
        }
        Define::RetryNow { topic, group } => ("retry events", format!("{group} of {topic}")),
        Define::Resend { topic, group, offset, .. } => {
            ("resend event", format!("{} of {topic} to {group}", offset.0))
        }
        Define::ReplayGroup { topic, group, from, .. } => {
            ("replay group", format!("{group} of {topic} from {from:?}"))
        }
    })
}

fn describe_binding(spec: &BindingSpec) -> String {
    let (BindTarget::Queue(target) | BindTarget::Exchange(target) | BindTarget::Topic(target)) = &spec.target;
    format!("{} to {target} with key {}", spec.exchange, spec.key)
}
