//! Handles the commands that declare, delete, list and bind exchanges.

use framegate_broker::{
    BindTarget, BindingSpec, Define, ErrorCase, ExchangeInfo, ExchangeKind, ExchangeSpec, Name, Query, Reply,
    Request,
};
use serde_json::{Value, json};

use super::arguments::{binding_arguments, exchange_argument_name, exchange_arguments};
use super::queue::{check_not_reserved, declaration, put_list};
use super::{Call, sdk};
use crate::codec::put_success;
use crate::errors::{Code, Failure, truncated};
use crate::handler::{Handler, UnexpectedReply};
use crate::headers::HeaderJson;
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::Key;

impl Handler {
    pub(super) fn exchange_declare(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let payload = call.payload;
        let name = Name::new(payload.text_or_empty(Key::Name))?;
        let define = if payload.flag(Key::Passive) {
            Define::ExchangePassive(name)
        } else {
            let type_name = payload.text(Key::Type).ok_or_else(|| payload.missing(Key::Type))?;
            let (alternate, arguments) = exchange_arguments(payload.raw(Key::Arguments))?;
            let kind = ExchangeKind::declared(type_name, &arguments).map_err(|error| match error.case() {
                Some(ErrorCase::ExchangeType(value)) => unknown_type(value),
                _ => error.into(),
            })?;
            let used = kind.arguments();
            if let Some((unused, _)) =
                arguments.iter().find(|(name, _)| used.iter().all(|(used, _)| used != name))
            {
                let name = format!("arguments.{}", exchange_argument_name(unused));
                return Err(Failure::field(
                    &name,
                    format_args!("has no effect on an exchange of type {type_name}"),
                ));
            }
            check_not_reserved("Exchange", &name)?;
            Define::Exchange(ExchangeSpec {
                name,
                kind,
                durable: payload.optional_flag(Key::Durable).unwrap_or(true),
                auto_delete: payload.flag(Key::AutoDelete),
                internal: payload.flag(Key::Internal),
                alternate,
            })
        };
        self.request(call, declaration(payload, define), Continuation::ExchangeDeclared);
        Ok(())
    }

    pub(super) fn exchange_delete(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let name = Name::new(call.payload.text_or_empty(Key::Name))?;
        let define =
            Define::DeleteExchange { name: name.clone(), if_unused: call.payload.flag(Key::IfUnused) };
        self.request(call, Request::Define(define), Continuation::ExchangeDeleted(name));
        Ok(())
    }

    /// Adds or removes an exchange-to-exchange binding, depending on `operation`.
    pub(super) fn exchange_bind(
        &mut self,
        call: &mut Call<'_, '_>,
        operation: fn(BindingSpec) -> Define,
    ) -> Result<(), Failure> {
        let payload = call.payload;
        let destination = Name::new(payload.text_or_empty(Key::DestinationExchange))?;
        let exchange = Name::new(payload.text_or_empty(Key::ExchangeName))?;
        let key = Name::new(payload.text_or_empty(Key::Routing))?;
        let spec = BindingSpec {
            exchange: exchange.clone(),
            target: BindTarget::Exchange(destination.clone()),
            key: key.clone(),
            arguments: binding_arguments(payload.raw(Key::Arguments))?,
        };
        let define = operation(spec);
        self.request(
            call,
            Request::Define(define),
            Continuation::ExchangeBound { destination, exchange, key },
        );
        Ok(())
    }

    pub(super) fn exchange_list(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        self.request(call, Request::Query(Query::Exchanges), Continuation::Exchanges);
        Ok(())
    }

    pub(crate) fn exchange_reply(
        &self,
        request_id: &str,
        continuation: &Continuation,
        reply: &Reply,
        out: &mut Output<'_>,
    ) -> Result<(), UnexpectedReply> {
        match (continuation, reply) {
            (Continuation::ExchangeDeclared, Reply::Exchange(exchange)) => {
                let response = self.dialect.extend(exchange_json(exchange), || sdk::exchange_json(exchange));
                put_success(request_id, out, &response);
            }
            (Continuation::ExchangeDeleted(name), _) => {
                let sdk_members = || json!({"exchangeName": name.as_str(), "deleted": true});
                put_success(
                    request_id,
                    out,
                    &self.dialect.extend(json!({"name": name.as_str()}), sdk_members),
                );
            }
            (Continuation::ExchangeBound { destination, exchange, key }, _) => {
                put_success(
                    request_id,
                    out,
                    &json!({
                        "destinationExchange": destination.as_str(),
                        "exchangeName": exchange.as_str(),
                        "routingKey": key.as_str(),
                    }),
                );
            }
            (Continuation::Exchanges, Reply::Exchanges(exchanges)) => {
                put_list(request_id, "exchanges", exchanges, exchange_json, out);
            }
            _ => return Err(UnexpectedReply),
        }
        Ok(())
    }
}

fn unknown_type(type_name: &str) -> Failure {
    let message = format!(
        "Exchange type '{}' is not one of direct, fanout, topic, headers, x-consistent-hash, x-delayed-message",
        truncated(type_name)
    );
    Failure::new(Code::InvalidExchangeType, message)
}

pub(crate) fn exchange_json(exchange: &ExchangeInfo) -> Value {
    let mut object = json!({
        "name": exchange.name.as_str(),
        "type": exchange.kind.as_str(),
        "durable": exchange.durable,
        "autoDelete": exchange.auto_delete,
        "internal": exchange.internal,
    });
    for (name, value) in exchange.arguments() {
        object["arguments"][exchange_argument_name(&name)] = json!(HeaderJson(&value));
    }
    object
}
