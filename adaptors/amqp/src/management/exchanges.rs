//! Exchanges.

use framegate_broker::{Define, ExchangeSpec, Name};
use framegate_management::{Exchange, Routing};
use serde_json::{Value, json};

use super::error::{ApiError, ApiResult, changed, no_content};
use super::fields::Fields;
use super::request::Call;
use super::statistics::write_count;
use super::tables::OwnedTable;
use crate::arguments::{OnIgnored, exchange_kind, warn_once};
use crate::codec::MethodId;

const EXCHANGE_DELETE: MethodId = MethodId::new(40, 20);

pub(super) async fn list(call: Call) -> ApiResult {
    let scope = call.scope()?;
    let exchanges = call.caller.exchanges(scope.as_ref()).await?;
    let routing = call.routing(scope.as_ref()).await;
    call.list(exchanges.into_iter().map(|exchange| row(exchange, &routing)))
}

pub(super) async fn get(call: Call) -> ApiResult {
    let admin = call.admin()?;
    let exchange = admin.exchange(&call.exchange("exchange")?).await?;
    let routing = call.routing(Some(admin.name())).await;
    call.object(row(exchange, &routing))
}

pub(super) async fn put(call: Call) -> ApiResult {
    let admin = call.admin()?;
    let name = call.exchange("exchange")?;
    if name.is_empty() {
        return Err(ApiError::unauthorized("operation not permitted on the default exchange"));
    }
    let spec = parse_exchange(
        admin.name(),
        &name,
        Fields(&call.json()?),
        false,
        &mut warn_once(call.context.state()),
    )?;
    let is_new = admin.define(Define::ExchangePassive(name)).await.is_err();
    call.define(Define::Exchange(spec), MethodId::NONE).await?;
    changed(is_new)
}

pub(super) async fn delete(call: Call) -> ApiResult {
    let define =
        Define::DeleteExchange { name: call.exchange("exchange")?, if_unused: call.flag("if-unused")? };
    call.define(define, EXCHANGE_DELETE).await.map_err(ApiError::for_path)?;
    no_content()
}

/// Validates a declaration by the rules of `exchange.declare`.
pub(super) fn parse_exchange(
    vhost: &Name,
    name: &Name,
    fields: Fields<'_>,
    default_durable: bool,
    ignored: OnIgnored<'_>,
) -> Result<ExchangeSpec, String> {
    let arguments = OwnedTable::read(fields, "arguments")?;
    let kind =
        exchange_kind(fields.required_text("type")?, &arguments.table(), vhost, MethodId::NONE, ignored);
    let (kind, alternate) = kind.map_err(|failure| failure.reason().to_owned())?;
    let flag = |key| fields.flag(key).map(Option::unwrap_or_default);
    Ok(ExchangeSpec {
        name: name.clone(),
        kind,
        durable: fields.flag("durable")?.unwrap_or(default_durable),
        auto_delete: flag("auto_delete")?,
        internal: flag("internal")?,
        alternate,
    })
}

fn row(mut exchange: Exchange, routing: &[Routing]) -> Value {
    exchange.arguments.extend(exchange.alternate.map(|name| ("alternate-exchange".to_owned(), name.into())));
    let mut row = json!({
        "name": exchange.name,
        "vhost": exchange.vhost,
        "type": exchange.kind,
        "durable": exchange.durable,
        "auto_delete": exchange.auto_delete,
        "internal": exchange.internal,
        "arguments": exchange.arguments,
        "policy": exchange.policy,
    });
    // As in RabbitMQ, an unused exchange has no statistics.
    let vhost = &exchange.vhost;
    let name = &exchange.name;
    if let Some([received, routed]) = routing.iter().find_map(|shard| shard.exchanges.get(vhost)?.get(name)) {
        write_count(&mut row["message_stats"], "publish_in", received.count, received.rate);
        write_count(&mut row["message_stats"], "publish_out", routed.count, routed.rate);
    }
    row
}
