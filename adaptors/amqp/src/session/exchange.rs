//! Handles the methods of the `exchange` class.

use framegate_adaptor_api::Outbound;
use framegate_broker::{BindTarget, BindingSpec, Define, ExchangeSpec, Request};

use super::channel::Channel;
use super::connection::{ConnectionState, name};
use super::content::resource_name;
use super::pending::Continuation;
use crate::arguments::{exchange_kind, warn_once};
use crate::codec::{Method, MethodId};
use crate::failure::{Code, Failure};
use crate::headers;

impl Channel {
    pub(super) fn exchange(
        &mut self,
        connection: &mut ConnectionState,
        method: Method<'_>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let id = method.id();
        let (define, nowait, ok, ignore_not_found) = match method {
            Method::ExchangeDeclare { exchange, passive: true, nowait, .. } => {
                let name = resource_name(exchange, id)?;
                if name.is_empty() {
                    return Err(default_exchange(id));
                }
                (Define::ExchangePassive(name), nowait, Method::ExchangeDeclareOk {}, false)
            }
            Method::ExchangeDeclare {
                exchange,
                kind,
                durable,
                auto_delete,
                internal,
                nowait,
                arguments,
                ..
            } => {
                let name = resource_name(exchange, id)?;
                if name.is_empty() {
                    return Err(default_exchange(id));
                }
                let (kind, alternate) = exchange_kind(
                    &String::from_utf8_lossy(kind.0),
                    &arguments,
                    &connection.vhost,
                    id,
                    &mut warn_once(connection.state()),
                )?;
                let spec = ExchangeSpec { name, kind, durable, auto_delete, internal, alternate };
                (Define::Exchange(spec), nowait, Method::ExchangeDeclareOk {}, false)
            }
            Method::ExchangeDelete { exchange, if_unused, nowait, .. } => {
                let name = resource_name(exchange, id)?;
                (Define::DeleteExchange { name, if_unused }, nowait, Method::ExchangeDeleteOk {}, true)
            }
            Method::ExchangeBind { destination, source, routing_key, nowait, arguments, .. } => {
                let exchange = resource_name(source, id)?;
                let target = BindTarget::Exchange(resource_name(destination, id)?);
                let key = name(routing_key, id)?;
                let binding =
                    BindingSpec { exchange, target, key, arguments: headers::arguments(&arguments) };
                (Define::Bind(binding), nowait, Method::ExchangeBindOk {}, false)
            }
            Method::ExchangeUnbind { destination, source, routing_key, nowait, arguments, .. } => {
                let exchange = resource_name(source, id)?;
                let destination = resource_name(destination, id)?;
                if exchange.is_empty() || destination.is_empty() {
                    return Err(default_exchange(id));
                }
                let target = BindTarget::Exchange(destination);
                let key = name(routing_key, id)?;
                let binding =
                    BindingSpec { exchange, target, key, arguments: headers::arguments(&arguments) };
                (Define::Unbind(binding), nowait, Method::ExchangeUnbindOk {}, true)
            }
            _ => return Ok(()),
        };
        let ok = (!nowait).then_some(ok);
        self.request(
            connection,
            id,
            Continuation::Plain { ok, ignore_not_found },
            Request::Define(define),
            out,
        );
        Ok(())
    }
}

/// Returns the error for declaring or binding the default exchange.
pub(super) fn default_exchange(method: MethodId) -> Failure {
    Failure::new(Code::AccessRefused, method, "operation not permitted on the default exchange")
}
