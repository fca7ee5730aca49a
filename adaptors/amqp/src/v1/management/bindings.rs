//! Names bindings in paths and queries, such as `/bindings/src=X;dstq=Q;key=K;args=DIGEST`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_broker::{Arguments, BindTarget, BindingInfo, BindingSpec, Name, Query};
use sha2::{Digest as _, Sha256};

use super::response::Response;
use crate::management::tables::arguments_to_json;
use crate::v1::address::{decode, encode};

/// The source, destination and key of bindings, which may differ in their arguments.
pub(super) struct Selector {
    exchange: Name,
    target: BindTarget,
    key: Name,
}

impl Selector {
    /// Reads `NAME=VALUE` pairs. Also returns the value of `args`.
    pub(super) fn parse<'a>(
        pairs: impl Iterator<Item = &'a str> + Clone,
    ) -> Result<(Self, &'a str), Response> {
        let value = |name: &str| pairs.clone().find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        let name = |name: &str| value(name).and_then(decode);
        let target = name("dstq").map(BindTarget::Queue).or_else(|| name("dste").map(BindTarget::Exchange));
        match (name("src"), target, name("key")) {
            (Some(exchange), Some(target), Some(key)) => {
                Ok((Self { exchange, target, key }, value("args").unwrap_or_default()))
            }
            _ => Err(Response::text(400, "a binding needs src, key, and either dstq or dste")),
        }
    }

    pub(super) fn query(&self) -> Query {
        Query::Bindings { exchange: Some(self.exchange.clone()), queue: None }
    }

    pub(super) fn select(&self, bindings: Vec<BindingInfo>) -> impl Iterator<Item = BindingInfo> + use<> {
        let key = self.key.clone();
        let (is_exchange, name) = destination(&self.target);
        let name = name.clone();
        bindings
            .into_iter()
            .filter(move |binding| binding.key == key && destination(&binding.target) == (is_exchange, &name))
    }

    /// Returns the binding without arguments.
    pub(super) fn into_spec(self) -> BindingSpec {
        BindingSpec {
            exchange: self.exchange,
            target: self.target,
            key: self.key,
            arguments: Arguments::new(),
        }
    }
}

/// Returns whether a destination is an exchange, and its name. A stream counts as a queue.
pub(super) fn destination(target: &BindTarget) -> (bool, &Name) {
    match target {
        BindTarget::Exchange(name) => (true, name),
        BindTarget::Queue(name) | BindTarget::Topic(name) => (false, name),
    }
}

/// Returns the path that deletes a binding.
pub(super) fn location(binding: &BindingInfo) -> String {
    let (is_exchange, name) = destination(&binding.target);
    format!(
        "/bindings/src={};{}={};key={};args={}",
        encode(&binding.exchange),
        if is_exchange { "dste" } else { "dstq" },
        encode(name),
        encode(&binding.key),
        digest(&binding.arguments)
    )
}

/// Identifies a binding's arguments. It is empty if there are none.
pub(super) fn digest(arguments: &Arguments) -> String {
    if arguments.is_empty() {
        return String::new();
    }
    let json = serde_json::Value::Object(arguments_to_json(arguments)).to_string();
    URL_SAFE_NO_PAD.encode(&Sha256::digest(json)[..16])
}
