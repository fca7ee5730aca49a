//! Lists, adds, changes and deletes the routes between topics and queues.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::get;
use framegate_adaptor_api::Warnings;
use framegate_broker::Name;
use framegate_broker::routes::{Endpoint, RemoteUrl, RouteError, RouteInfo, RouteSpec, RouteState, Routes};
use framegate_management::Error;
use framegate_management::identity::Identity;
use serde_json::{Map, Value, json};

use super::etags::{Tagged, TaggedResult};
use super::input::{body, flag};
use super::paging::Listing;
use super::{Admin, ApiResult, Json};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/routes", get(list).post(add))
        .route("/routes/{name}", get(show).patch(change).delete(remove))
}

async fn read(admin: &Admin) -> Result<Vec<RouteInfo>, Error> {
    Ok(admin.context.state().get::<Routes>().list(admin.caller.principal(), &admin.vhost_name()?).await?)
}

async fn list(admin: Admin) -> ApiResult {
    Listing::new("routes", &["name", "from", "to"]).respond(&admin.query, read(&admin).await?)
}

pub(super) async fn find(admin: &Admin, name: &str) -> Result<RouteInfo, Error> {
    let routes = read(admin).await?.into_iter().filter(|route| route.spec.name() == name);
    // An earlier version may still be forwarding its backlog.
    let route = routes.min_by_key(|route| route.state == RouteState::Draining);
    Ok(route.ok_or_else(|| RouteError::NotFound(name.to_owned()))?)
}

async fn show(admin: Admin, Path(name): Path<String>) -> TaggedResult {
    Ok(Tagged::of(&find(&admin, &name).await?))
}

async fn add(admin: Admin, bytes: Bytes) -> ApiResult {
    let selected = admin.vhost_name()?;
    let mut spec = body::<RouteSpec>(&bytes)?;
    // The query selects the shard that serves the request, so the body cannot name another vhost.
    let vhost = spec.vhost.get_or_insert_with(|| selected.to_string());
    if selected != vhost.as_str() {
        let detail = format!(
            "invalid vhost {vhost:?}: the request is for {selected:?}; set the query parameter vhost"
        );
        return Err(Error::bad_request(detail));
    }
    let warnings = check(&admin, &spec).await?;
    let name = spec.name().to_string();
    let is_same = |route: &RouteInfo| route.spec.name() == name && route.state != RouteState::Draining;
    let is_new = admin.check_new("route", &name, read(&admin).await?.iter().any(is_same))?;
    let route = admin.context.state().get::<Routes>().add(admin.caller.principal(), spec).await?;
    admin.caller.audit("add route", Some(&selected), &name);
    warnings.log(admin.context.state());
    Ok(Json::stored(is_new, warnings.attach(route)))
}

/// Replaces the members that the body has. A URL that stays keeps its password, which the client cannot read.
async fn change(admin: Admin, Path(name): Path<String>, bytes: Bytes) -> ApiResult {
    let current = find(&admin, &name).await?;
    let mut members = json!(current.spec).as_object().cloned().unwrap_or_default();
    for (member, url) in [("from_url", &current.spec.from_url), ("to_url", &current.spec.to_url)] {
        members.insert(member.to_owned(), json!(url.as_ref().map(RemoteUrl::expose)));
    }
    // A default name may be longer than a given one can be, and stays when the endpoints change.
    members.remove("name");
    // The operation's schema has already refused a name or a vhost.
    members.extend(body::<Map<String, Value>>(&bytes)?);
    let mut spec = body::<RouteSpec>(&Value::Object(members).to_string().into())?;
    spec.name = Some(name.clone()).filter(|name| *name != spec.name());
    let warnings = check(&admin, &spec).await?;
    admin.context.state().get::<Routes>().replace(admin.caller.principal(), &current, spec).await?;
    admin.caller.audit("change route", Some(&admin.vhost_name()?), &name);
    warnings.log(admin.context.state());
    Ok(Json::ok(warnings.attach(find(&admin, &name).await?)))
}

/// Checks the other vhosts of a route, and returns the warnings about it.
async fn check(admin: &Admin, spec: &RouteSpec) -> Result<Warnings, Error> {
    for other in [&spec.from_vhost, &spec.to_vhost].into_iter().flatten() {
        let other = Name::declared(other)?;
        admin.caller.principal().check_vhost(&other)?;
        if Identity::of(admin.context.state()).is_some_and(|users| users.directory().vhost(&other).is_none())
        {
            return Err(Error::not_found(format!("vhost {other:?} does not exist")));
        }
    }
    let mut warnings = Warnings::default();
    for endpoint in [&spec.from, &spec.to] {
        if let Endpoint::Topic(pattern) = endpoint {
            warnings.check_pattern(pattern);
        }
    }
    if let Some(warning) = default_key_warning(admin, spec).await {
        warnings.push(warning);
    }
    Ok(warnings)
}

/// Returns a warning if binding to the source exchange with the default key `#` has an unexpected effect.
async fn default_key_warning(admin: &Admin, spec: &RouteSpec) -> Option<String> {
    let Endpoint::Exchange(name) = &spec.from else { return None };
    if spec.from_key.is_some() || !spec.own_endpoints()[0] {
        return None;
    }
    let vhost = admin.vhost().ok()?;
    let exchange = vhost.exchange(name).await.ok()?;
    let has_alternate =
        exchange.alternate.is_some() || exchange.effective_policy.contains_key("alternate-exchange");
    match exchange.kind.as_str() {
        "direct" => Some(format!(
            "the default key '#' is not a wildcard in the direct exchange {name:?}; \
             name a routing key with --from-key (from_key)"
        )),
        "topic" if has_alternate => Some(format!(
            "the default key '#' matches every message of exchange {name:?}, so its alternate exchange \
             receives nothing; select messages with --from-key (from_key), such as 'order.*'"
        )),
        _ => None,
    }
}

async fn remove(admin: Admin, Path(name): Path<String>) -> ApiResult {
    let vhost = admin.vhost_name()?;
    let force = flag(&admin.query, "force")?;
    admin.context.state().get::<Routes>().delete(admin.caller.principal(), &vhost, &name, force).await?;
    admin.caller.audit("delete route", Some(&vhost), &name);
    Ok(Json::empty())
}
