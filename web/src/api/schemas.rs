//! Manages the JSON Schemas that payloads are validated against.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::get;
use framegate_broker::schema::Schema;
use framegate_management::Error;
use framegate_management::internal::{SCHEMA_COMPILER, schema_warnings};
use serde_json::{Map, Value};

use super::etags::{Tagged, TaggedResult, schema_etag};
use super::input::body;
use super::paging::Listing;
use super::{Admin, ApiResult, Json};

pub(super) fn routes() -> Router {
    Router::new().route("/schemas", get(list)).route("/schemas/{name}", get(show).put(store).delete(remove))
}

async fn list(admin: Admin) -> ApiResult {
    let schemas = admin.caller.schemas(admin.scope()?.as_ref()).await?;
    Listing::new("schemas", &["name", "pattern"]).respond(&admin.query, schemas)
}

async fn show(admin: Admin, Path(name): Path<String>) -> TaggedResult {
    let vhost = admin.vhost()?;
    let schema = vhost.once_durable(vhost.schema(&name)).await?;
    Ok(Tagged(schema_etag(&schema), Json::ok(schema)))
}

async fn store(admin: Admin, Path(name): Path<String>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let members = body::<Map<String, Value>>(&bytes)?;
    // A schema that was read has these members, and can be sent back. They cannot select another object.
    for (member, selected) in [("name", name.as_str()), ("vhost", vhost.name())] {
        if let Some(value) = members.get(member).filter(|value| *value != selected) {
            return Err(Error::bad_request(format!(
                "invalid {member} {value}: the URL selects {selected:?}"
            )));
        }
    }
    let schema = Schema::from_json(&name, &members.into(), SCHEMA_COMPILER)?;
    let mut warnings = schema_warnings(schema.document());
    if schema.applies_to_topics() {
        warnings.check_pattern(schema.pattern());
    }
    if vhost.client().broker.admin().schemas(vhost.name()).may_mean_exchange(schema.pattern()) {
        warnings.push(format_args!(
            "pattern {:?} matches no queue or topic yet; schemas do not match exchanges or routing keys, \
             so to check the messages of an exchange, name the queues that are bound to it",
            schema.pattern()
        ));
    }
    let is_new = vhost.put_schema(schema).await?;
    warnings.log(admin.context.state());
    Ok(Json::stored(is_new, warnings.attach(vhost.schema(&name)?)))
}

async fn remove(admin: Admin, Path(name): Path<String>) -> ApiResult {
    admin.vhost()?.delete_schema(&name).await?;
    Ok(Json::empty())
}
