//! Lists, declares and deletes exchanges and bindings.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::get;
use framegate_adaptor_api::Warnings;
use framegate_broker::{AMQ_TOPIC, Define};
use serde_json::json;

use super::etags::{Tagged, TaggedResult};
use super::filter::Filter;
use super::input::{BindingBody, ExchangeBody, body, flag};
use super::paging::Listing;
use super::{Admin, ApiResult, Json, exchange_name, name};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/exchanges", get(list).post(declare))
        .route("/exchanges/{name}", get(show).delete(remove))
        .route("/bindings", get(bindings).post(bind).delete(unbind))
}

async fn list(admin: Admin) -> ApiResult {
    let mut exchanges = admin.caller.exchanges(admin.scope()?.as_ref()).await?;
    let filter = Filter::read(&admin.query)?;
    exchanges.retain(|exchange| filter.exchange(exchange));
    Listing::new("exchanges", &["name"]).respond(&admin.query, exchanges)
}

async fn show(admin: Admin, Path(exchange): Path<String>) -> TaggedResult {
    Ok(Tagged::of(&admin.vhost()?.exchange(&exchange_name(&exchange)?).await?))
}

async fn declare(admin: Admin, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let spec = body::<ExchangeBody>(&bytes)?.spec()?;
    let exchange = spec.name.clone();
    let is_new = admin.check_new("exchange", &exchange, vhost.exchange(&exchange).await.is_ok())?;
    vhost.define(Define::Exchange(spec)).await?;
    Ok(Json::stored(is_new, vhost.exchange(&exchange).await?))
}

async fn remove(admin: Admin, Path(exchange): Path<String>) -> ApiResult {
    let define =
        Define::DeleteExchange { name: name(&exchange)?, if_unused: flag(&admin.query, "if_unused")? };
    Ok(Json::removed(&admin.vhost()?.define(define).await?))
}

async fn bindings(admin: Admin) -> ApiResult {
    let parameter = |key: &str| admin.query.get(key).map(|text| name(text)).transpose();
    let exchange = parameter("exchange")?;
    let queue = parameter("queue")?;
    let bindings = if admin.scope()?.is_some() {
        admin.vhost()?.bindings(exchange, queue).await?
    } else {
        let mut all = admin.caller.bindings(None).await?;
        all.retain(|binding| {
            admin.selects("exchange", Some(&binding.exchange))
                && admin.selects("queue", binding.queue.as_deref())
        });
        all
    };
    Listing::new("bindings", &["exchange", "queue", "to_exchange", "key"]).respond(&admin.query, bindings)
}

async fn bind(admin: Admin, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let spec = body::<BindingBody>(&bytes)?.spec()?;
    let mut warnings = Warnings::default();
    if spec.exchange == AMQ_TOPIC {
        warnings.check_pattern(&spec.key);
    }
    vhost.define(Define::Bind(spec)).await?;
    warnings.log(admin.context.state());
    Ok(Json::created(warnings.attach(json!({}))))
}

async fn unbind(admin: Admin, bytes: Bytes) -> ApiResult {
    admin.vhost()?.define(Define::Unbind(body::<BindingBody>(&bytes)?.spec()?)).await?;
    Ok(Json::empty())
}
