//! `GET` and `POST /admin/v1/definitions`, which the command line uses.

use axum::extract::RawQuery;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;
use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::http::Query;
use framegate_adaptor_api::openapi::{Document, Operation, closed};
use framegate_broker::Name;
use framegate_management::{AdminPlugin, Caller, Error, Role};
use serde_json::json;

use super::Secrets;
use super::export::export;
use super::files::{import_files, sections};
use super::import::{Options, import};
use crate::management::error::json_response;
use crate::management::fields::parse_object;

pub(crate) const ADMIN_PLUGIN: AdminPlugin = AdminPlugin::new(routes, describe)
    .with_importer(|caller, files| Box::pin(import_files(caller, files)))
    .bundled(env!("CARGO_PKG_NAME"));

/// The members, besides the sections, with which RabbitMQ and LavinMQ describe an export.
const DESCRIPTIONS: [&str; 12] = [
    "rabbit_version",
    "rabbitmq_version",
    "lavinmq_version",
    "product_name",
    "product_version",
    "rabbitmq_definition_format",
    "original_cluster_name",
    "original_vhost_name",
    "explanation",
    "description",
    "metadata",
    "limits",
];

fn routes(_: &HttpContext) -> Router {
    Router::new().route("/definitions", get(export_definitions).post(import_definitions))
}

fn vhost(query: &Query) -> Result<Option<Name>, Error> {
    Ok(query.get("vhost").map(Name::declared).transpose()?)
}

fn flag(query: &Query, name: &str) -> Result<bool, Error> {
    let text = query.get(name).unwrap_or("false");
    text.parse().map_err(|_| Error::invalid(format!("invalid {name} '{text:.40}': expected true or false")))
}

async fn export_definitions(
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Result<Response, Error> {
    let query = Query::parse(query.as_deref());
    let secrets = if flag(&query, "secrets")? { Secrets::All } else { Secrets::None };
    Ok(json_response(StatusCode::OK, &export(&caller, vhost(&query)?.as_ref(), secrets).await?))
}

async fn import_definitions(
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
    body: Bytes,
) -> Result<Response, Error> {
    let query = Query::parse(query.as_deref());
    let keep_policies = flag(&query, "keep_policies")?;
    let options =
        Options { dry_run: flag(&query, "dry_run")?, keep_policies, updates_existing: !keep_policies };
    let file = parse_object(&body).map_err(Error::invalid)?;
    caller.require(Role::Administrator)?;
    if options.updates_existing && sections().chain(["metadata"]).all(|section| file[section].is_null()) {
        return Err(Error::invalid(
            "the file has no definitions: expected a section such as queues or users",
        ));
    }
    let report = import(&caller, vhost(&query)?.as_ref(), &file, options).await?;
    Ok(json_response(StatusCode::OK, &json!(report)))
}

fn describe(document: &mut Document) {
    const PATH: &str = "/admin/v1/definitions";
    const JSON: &str = "application/json";
    let operation = |id, summary| {
        Operation::new(id, summary)
            .description("Needs the tag `administrator`. The format is that of RabbitMQ's definitions files.")
            .query(
                "vhost",
                "One vhost, without users. The default is the whole server.",
                json!({"type": "string"}),
            )
            .error_responses("Problem", &[400, 401, 403, 404, 503])
    };
    // The entries of a section follow RabbitMQ's rules, which allow unknown members.
    let members = sections().chain(DESCRIPTIONS).map(|name| (name, json!({})));
    let definitions = closed(&[], members.collect());
    let text = json!({"type": "string"});
    let difference = json!({
        "type": "object",
        "description": "A setting's value on the server and in the file, as JSON text or `none`. A secret is `***`.",
        "required": ["setting", "from", "to"],
        "properties": {"setting": text, "from": text, "to": text},
    });
    let change = json!({
        "type": "object",
        "required": ["action", "kind", "name", "differences"],
        "properties": {
            "action": {"type": "string", "enum": ["create", "update"]},
            "kind": text,
            "name": text,
            "vhost": text,
            "differences": {"type": "array", "items": difference},
        },
    });
    let report = json!({
        "type": "object",
        "required": ["dry_run", "counts", "changes", "warnings"],
        "properties": {
            "dry_run": {"type": "boolean"},
            "counts": {"type": "object", "additionalProperties": {"type": "integer"}},
            "changes": {"type": "array", "items": change},
            "warnings": {"type": "array", "items": {"type": "string"}},
            "kept": {"type": "array", "items": {"type": "string"}},
        },
    });
    let export = operation("exportDefinitions", "Export definitions")
        .query(
            "secrets",
            "Whether to include hashes, passwords and other secrets, instead of `***`.",
            json!({"type": "boolean"}),
        )
        .response(200, "The definitions.", [(JSON, definitions.clone())]);
    let import = operation("importDefinitions", "Validate and import definitions")
        .query("dry_run", "Whether to list the changes without making them.", json!({"type": "boolean"}))
        .query(
            "keep_policies",
            "Whether to keep existing policies, queues and exchanges, refuse new policies in a vhost that has messages, and list what is `kept`.",
            json!({"type": "boolean"}),
        )
        .body(true, [(JSON, definitions)])
        .response(200, "The number of entries, the changes, and what is not enforced.", [(JSON, report)])
        .error_responses("Problem", &[409, 413, 429]);
    document.add("GET", PATH, export);
    document.add("POST", PATH, import);
}
