//! Handles BIND and UNBIND for MessageX's SDKs, whose bindings match by MessageX's rules.
//!
//! The same arguments may already be bound by AMQP's rules, as release 0.1.1 stored them. That binding would go on
//! misrouting, so both commands remove it.
//!
//! A headers binding compares every argument but `x-match` as JSON, and matches everything if it has no criteria.
//! In a topic exchange, `*` matches the empty key. Where that differs from AMQP, the binding gets the argument
//! `x-literal-match`, which other protocols must give to remove it. Its rules apply whichever protocol publishes.

use framegate_broker::json::{TREE_BYTES_MAX, parse, tree_bytes};
use framegate_broker::{BindTarget, BindingSpec, Define, Name, Query, Reply, Request};
use serde_json::{Map, Value, json};

use super::Call;
use crate::codec::put_success;
use crate::errors::Failure;
use crate::handler::Handler;
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::Key;

/// MessageX's limit.
const ARGUMENTS_MAX: usize = 32;

/// An UNBIND that awaits the broker's replies.
#[derive(Debug)]
pub(crate) struct Unbinding {
    /// The binding by MessageX's rules and by AMQP's.
    forms: [BindingSpec; 2],
    response: Value,
}

fn criteria(call: &Call<'_, '_>) -> Result<Map<String, Value>, Failure> {
    let text = call.payload.raw(Key::Arguments).unwrap_or("{}").as_bytes();
    let bytes = tree_bytes(text);
    if bytes > TREE_BYTES_MAX {
        let reason = format!("has too many values: it needs {bytes} bytes, of at most {TREE_BYTES_MAX}");
        return Err(Failure::field("arguments", reason));
    }
    parse(text).map_err(|error| Failure::field("arguments", format!("cannot be read: {error}")))
}

impl Handler {
    pub(super) fn sdk_bind(
        &mut self,
        call: &mut Call<'_, '_>,
        ordinary: BindingSpec,
        mut response: Value,
    ) -> Result<(), Failure> {
        let criteria = criteria(call)?;
        if criteria.len() > ARGUMENTS_MAX {
            let reason = format!("must have at most {ARGUMENTS_MAX} members, not {}", criteria.len());
            return Err(Failure::field("arguments", reason));
        }
        if criteria.get("x-match").is_some_and(|mode| mode != "all" && mode != "any") {
            return Err(Failure::field("arguments", "must have an 'x-match' of \"all\" or \"any\""));
        }
        let [queue, exchange, key] =
            [Key::QueueName, Key::ExchangeName, Key::Routing].map(|key| call.payload.text_or_empty(key));
        response["binding"] = json!({
            "id": format!("{exchange}:{queue}:{key}"),
            "queueName": queue,
            "exchangeName": exchange,
            "routingKey": key,
            "arguments": criteria,
        });
        let literal = ordinary.clone().with_literal_match(criteria)?;
        let continuation = match literal.arguments == ordinary.arguments {
            true => Continuation::Bound(response),
            false => Continuation::Rebound(Box::new(ordinary), response),
        };
        self.request(call, Request::Define(Define::Bind(literal)), continuation);
        Ok(())
    }

    /// Removes the binding that a successful BIND replaces.
    pub(crate) fn rebound(
        &mut self,
        request_id: &str,
        ordinary: BindingSpec,
        response: Value,
        out: &mut Output<'_>,
    ) {
        let id = self.in_progress.add(request_id, Continuation::Bound(response));
        out.request(id, Request::Define(Define::Unbind(ordinary)));
    }

    pub(super) fn sdk_unbind(
        &mut self,
        call: &mut Call<'_, '_>,
        ordinary: BindingSpec,
        mut response: Value,
    ) -> Result<(), Failure> {
        let literal = ordinary.clone().with_literal_match(criteria(call)?)?;
        response["removed"] = false.into();
        // The reply to an unbind does not say whether the binding existed.
        let queue =
            if let BindTarget::Queue(queue) = &ordinary.target { Some(Name::clone(queue)) } else { None };
        let query = self.in_progress.untracked();
        call.out.request(
            query,
            Request::Query(Query::Bindings { exchange: Some(ordinary.exchange.clone()), queue }),
        );
        if literal.arguments != ordinary.arguments {
            call.out.request(self.in_progress.untracked(), Request::Define(Define::Unbind(ordinary.clone())));
        }
        let unbinding = Box::new(Unbinding { forms: [literal.clone(), ordinary], response });
        let id = self.in_progress.add(call.request_id, Continuation::Unbound(unbinding));
        call.out.request(id, Request::Define(Define::Unbind(literal)));
        self.in_progress.add_part(query, id);
        Ok(())
    }
}

impl Unbinding {
    /// Records whether the binding is among those of its queue and exchange.
    pub(crate) fn add(&mut self, reply: &Reply) {
        let Reply::Bindings(bindings) = reply else { return };
        let exists = |form: &BindingSpec| {
            bindings.iter().any(|binding| {
                (&binding.key, binding.arguments.len()) == (&form.key, form.arguments.len())
                    && form.arguments.iter().all(|argument| binding.arguments.contains(argument))
            })
        };
        self.response["removed"] = self.forms.iter().any(exists).into();
    }

    pub(crate) fn finish(&self, request_id: &str, out: &mut Output<'_>) {
        put_success(request_id, out, &self.response);
    }
}
