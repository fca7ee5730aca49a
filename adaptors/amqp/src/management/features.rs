//! Feature flags, deprecated features and global parameters, which clients read when they start.

use framegate_management::identity::Change;
use serde_json::{Value, json};

use super::error::{ApiError, ApiResult, no_content};
use super::fields::Fields;
use super::request::Call;
use super::server::{PRODUCT, name_of_cluster};

/// RabbitMQ's flags for the features that framegate has. They cannot be disabled.
const FLAGS: [(&str, &str); 6] = [
    ("detailed_queues_endpoint", "The endpoint /api/queues/detailed"),
    ("quorum_queue", "Queues of type quorum"),
    ("stream_filtering", "Filters for the consumers of streams"),
    ("stream_queue", "Queues of type stream"),
    ("user_limits", "Limits on the connections and channels of a user"),
    ("virtual_host_metadata", "Descriptions and tags of vhosts"),
];
/// The only global parameter that is stored.
const CLUSTER_NAME: &str = "cluster_name";

pub(super) async fn flags(call: Call) -> ApiResult {
    call.list(FLAGS.map(|(name, description)| {
        json!({
            "name": name,
            "desc": description,
            "doc_url": "",
            "state": "enabled",
            "stability": "required",
            "provided_by": PRODUCT,
        })
    }))
}

pub(super) async fn enable_flag(call: Call) -> ApiResult {
    let name = call.required("flag")?;
    if FLAGS.iter().any(|(flag, _)| *flag == name) {
        no_content()
    } else {
        Err(ApiError::bad_request("unsupported"))
    }
}

/// framegate deprecates none of the features that it has.
pub(super) async fn deprecated(call: Call) -> ApiResult {
    call.list([])
}

fn cluster_name(call: &Call) -> ApiResult<Value> {
    Ok(json!({"name": CLUSTER_NAME, "value": name_of_cluster(&*call.directory()?)}))
}

pub(super) async fn global_parameters(call: Call) -> ApiResult {
    match call.parameter("parameter") {
        None => call.list([cluster_name(&call)?]),
        Some(CLUSTER_NAME) => call.object(cluster_name(&call)?),
        Some(_) => Err(ApiError::not_found()),
    }
}

pub(super) async fn put_global_parameter(call: Call) -> ApiResult {
    let name = call.required("parameter")?;
    if name != CLUSTER_NAME {
        return Err(format!("unsupported global parameter '{name:.255}': expected {CLUSTER_NAME}").into());
    }
    let name = Fields(&call.json()?).required_text("value")?.to_owned();
    call.change(vec![Change::SetClusterName { name }]).await?;
    no_content()
}
