//! The OpenAPI document of the admin API.

mod operations;
mod requests;
mod responses;

use std::sync::LazyLock;

use framegate_adaptor_api::openapi::{Document, schema};
use framegate_broker::sort::SharedSort as _;
use framegate_management::AdminRoutes;
use serde_json::{Map, Value, json};

use super::Json;

const DESCRIPTION: &str = "Inspects and changes a framegate server or cluster, through any of its nodes. \
    Unless an operation says otherwise, `GET` needs the tag `monitoring` or `administrator`, and other \
    methods need `administrator`.";

static DOCUMENT: LazyLock<Document> = LazyLock::new(|| {
    let schemes = [
        ("bearer", json!({"type": "http", "scheme": "bearer"})),
        ("basic", json!({"type": "http", "scheme": "basic"})),
        ("query", json!({"type": "apiKey", "in": "query", "name": "access_token"})),
    ];
    let document = Document::new("framegate admin API", DESCRIPTION).security(schemes, true).error_response(
        "Problem",
        "An RFC 9457 problem document",
        "application/problem+json",
        schema("Problem"),
    );
    let mut document = requests::add_schemas(responses::add_schemas(document));
    operations::add(&mut document);
    AdminRoutes::describe_all(&mut document);
    document
});

pub(super) async fn serve() -> Json {
    Json::ok(DOCUMENT.json())
}

/// Returns the names of all documented query parameters.
pub(super) fn query_parameters() -> Vec<&'static str> {
    let values = |object: &'static Value| object.as_object().into_iter().flat_map(Map::values);
    let operations = values(&DOCUMENT.json()["paths"]).flat_map(values);
    let parameters = operations.filter_map(|operation| operation["parameters"].as_array()).flatten();
    let in_query = parameters.filter(|parameter| parameter["in"] == "query");
    let mut names: Vec<_> = in_query.filter_map(|parameter| parameter["name"].as_str()).collect();
    names.push("access_token");
    names.shared_sort();
    names.dedup();
    names
}

/// The members of an object, grouped by their schema. Names are separated by spaces.
type Members<'a> = &'a [(Value, &'a str)];

fn properties(members: Members<'_>) -> Map<String, Value> {
    let mut properties = Map::new();
    for (schema, names) in members {
        properties.extend(names.split_whitespace().map(|name| (name.to_owned(), schema.clone())));
    }
    properties
}

/// Returns the schema of a response object. All members are present, and later versions may add more.
fn record(members: Members<'_>) -> Value {
    let properties = properties(members);
    json!({"type": "object", "required": properties.keys().collect::<Vec<_>>(), "properties": properties})
}

fn boolean() -> Value {
    json!({"type": "boolean"})
}

fn count() -> Value {
    json!({"type": "integer", "minimum": 0})
}

fn integer() -> Value {
    json!({"type": "integer"})
}

fn object() -> Value {
    json!({"type": "object"})
}
