//! Estimates the memory of definitions, including their copies in the state and in the routing tables.

use crate::types::definition::{BindTarget, BindingSpec, ExchangeSpec, HeaderValue, QueueProperties};

const EXCHANGE_BYTES: usize = 768;
const BINDING_BYTES: usize = 640;
/// A word of a binding key can be a node of a topic exchange's trie.
const WORD_BYTES: usize = 256;
/// A binding argument can have its own index in a headers exchange.
const ARGUMENT_BYTES: usize = 512;
const SUBSCRIPTION_BYTES: usize = 128;
const OVERTAKEN_KEY_BYTES: usize = 96;
const QUEUE_ARGUMENT_BYTES: usize = 96;
/// How often the text of a binding argument is copied.
const ARGUMENT_COPIES: usize = 5;

pub(crate) fn of_exchange(spec: &ExchangeSpec) -> u64 {
    (EXCHANGE_BYTES + spec.name.len() + spec.alternate.as_ref().map_or(0, |name| name.len())) as u64
}

pub(crate) fn of_binding(binding: &BindingSpec) -> u64 {
    let (BindTarget::Queue(target) | BindTarget::Exchange(target) | BindTarget::Topic(target)) =
        &binding.target;
    let arguments = binding.arguments.iter().map(|(name, value)| {
        let len = match value {
            HeaderValue::Text(text) => text.len(),
            HeaderValue::Bytes(bytes) => bytes.len(),
            _ => 0,
        };
        ARGUMENT_BYTES + name.len() + ARGUMENT_COPIES * len
    });
    let names = binding.exchange.len() + target.len() + binding.key.len();
    (BINDING_BYTES + names + WORD_BYTES * binding.key.split('.').count() + arguments.sum::<usize>()) as u64
}

/// Counts only the arguments, because the number of queues has its own limit. A policy makes a second copy.
pub(crate) fn of_queue(properties: &QueueProperties) -> u64 {
    let arguments = properties.arguments.iter();
    let bytes: usize =
        arguments.map(|(name, value)| QUEUE_ARGUMENT_BYTES + name.len() + 2 * value.len()).sum();
    (bytes + properties.record().map_or(0, |json| QUEUE_ARGUMENT_BYTES + 2 * json.len())) as u64
}

/// Counts a session's subscription. A shared one may have a queue to itself.
pub(crate) fn of_subscription(pattern: &str, group: &str) -> u64 {
    let queue = if group.is_empty() { 0 } else { 2 * EXCHANGE_BYTES + 3 * (group.len() + pattern.len()) };
    (SUBSCRIPTION_BYTES + queue + 2 * pattern.len() + WORD_BYTES * pattern.split('.').count()) as u64
}

/// Counts a key that the replay of a subscription skips.
pub(crate) fn of_overtaken_key(key: &str) -> u64 {
    (OVERTAKEN_KEY_BYTES + key.len()) as u64
}
