//! Chooses the queue of a `/topic/` or `/exchange/` subscription.

use framegate_adaptor_api::broker::{BindTarget, BindingSpec, Define, Name, QueueSpec};

use super::arguments::{Declarations, durable};
use super::queue_names::{self, QUEUE_PREFIX};
use crate::codec::Headers;

pub(super) struct BoundQueue {
    /// Empty for a private queue, which the broker names.
    pub(super) name: Name,
    /// The declarations to try, from last to first.
    pub(super) declarations: Vec<Define>,
    /// The name under which release 0.1.1 may have stored the subscription's messages.
    pub(super) earlier_name: Option<Name>,
    exchange: Name,
    key: Name,
}

impl BoundQueue {
    pub(super) fn new(
        exchange: Name,
        key: Name,
        id: &str,
        headers: &Headers,
        declarations: Declarations<'_>,
    ) -> Result<Self, String> {
        let destination = headers.require("destination")?;
        let is_durable = durable(headers)?.unwrap_or(false);
        let auto_delete = headers.flag("auto-delete")?;
        let exclusive = headers.flag("exclusive")?;
        let literal = queue_names::literal(id, destination);
        let (name, earlier_name) = match headers.get("x-queue-name") {
            Some(name) => (Some(name.to_owned()), None),
            None if !is_durable => (None, None),
            // RabbitMQ makes this queue exclusive, so it is never imported. Its digest omits the exchange,
            // which would make the subscriptions of different exchanges share a queue.
            None if destination.starts_with("/exchange/") && exclusive != Some(false) => {
                (Some(literal), None)
            }
            None => (Some(queue_names::hashed(&key, id)), Name::declared(&literal).ok()),
        };
        let mut queue = Self { name: Name::default(), declarations: Vec::new(), earlier_name, exchange, key };
        let Some(name) = name else {
            let spec = QueueSpec {
                prefix: QUEUE_PREFIX,
                exclusive: true,
                auto_delete: true,
                ..QueueSpec::default()
            };
            queue.declarations.push(declarations.declare(spec, headers)?);
            return Ok(queue);
        };
        queue.name = Name::declared(&name).map_err(|error| error.to_string())?;
        let declare = |auto_delete| {
            let name = queue.name.clone();
            let exclusive = exclusive.unwrap_or(false);
            let spec =
                QueueSpec { name, durable: is_durable, auto_delete, exclusive, ..QueueSpec::default() };
            declarations.declare(spec, headers)
        };
        // In RabbitMQ, a durable queue is auto-delete by default, so an imported one may be.
        let imported = (is_durable && auto_delete.is_none()).then(|| declare(true).ok()).flatten();
        let own = declare(auto_delete.unwrap_or(!is_durable))?;
        queue.declarations.extend(imported.into_iter().chain([own]));
        Ok(queue)
    }

    pub(super) fn binding(&self, queue: &Name) -> BindingSpec {
        let exchange = self.exchange.clone();
        let key = self.key.clone();
        BindingSpec { exchange, target: BindTarget::Queue(queue.clone()), key, arguments: Vec::new() }
    }
}
