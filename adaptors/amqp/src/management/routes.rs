//! The table of endpoints, and the matching of paths against it.

use framegate_management::Role;
use futures_util::future::BoxFuture;
use percent_encoding::percent_decode_str;

use super::error::{ApiError, ApiResult};
use super::request::Call;
use super::{bindings, connections, definitions, exchanges, features, limits, messages};
use super::{policies, queues, server, users, vhosts};

pub(super) struct Route {
    method: &'static str,
    /// The path below `/api/`. A segment in braces is a parameter.
    path: &'static str,
    /// The role that the user's tags must grant. Permissions on the vhost are checked separately.
    pub(super) role: Role,
    pub(super) handler: fn(Call) -> BoxFuture<'static, ApiResult>,
}

/// The decoded parameters of a path, by name.
pub(super) type Parameters = Vec<(&'static str, String)>;

macro_rules! routes {
    ($($method:ident $path:literal $role:ident $handler:path;)*) => {
        &[$(Route {
            method: stringify!($method),
            path: $path,
            role: Role::$role,
            handler: |call| Box::pin($handler(call)),
        },)*]
    };
}

const ROUTES: &[Route] = routes! {
    GET "overview" Viewer server::overview;
    GET "version" Viewer server::version;
    GET "whoami" Viewer users::whoami;
    GET "cluster-name" Viewer server::cluster_name;
    PUT "cluster-name" Administrator server::set_cluster_name;
    GET "nodes" Monitor server::nodes;
    GET "nodes/{node}" Monitor server::node;
    GET "nodes/{node}/memory" Monitor server::node_memory;
    GET "health/checks/alarms" Viewer server::check_alarms;
    GET "health/checks/local-alarms" Viewer server::check_local_alarms;
    GET "health/checks/virtual-hosts" Viewer server::check_vhosts;
    GET "health/checks/port-listener/{port}" Viewer server::check_port;
    GET "health/checks/protocol-listener/{protocol}" Viewer server::check_protocol;
    GET "health/checks/certificate-expiration/{within}/{unit}" Viewer server::check_certificates;
    GET "health/checks/is-in-service" Viewer server::check_service;
    GET "health/checks/ready-to-serve-clients" Viewer server::check_service;
    GET "health/checks/node-is-quorum-critical" Viewer server::check_quorum;
    GET "health/checks/metadata-store/initialized" Viewer server::check_directory;
    GET "health/checks/metadata-store/initialized/with-data" Viewer server::check_directory;
    GET "health/checks/quorum-queues-without-elected-leaders/all-vhosts" Viewer server::check_vhosts;
    GET "health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}" Viewer server::check_vhost;
    GET "healthchecks/node" Viewer server::check_local_alarms;
    GET "healthchecks/node/{node}" Monitor server::check_node;
    GET "aliveness-test/{vhost}" Viewer server::check_aliveness;

    GET "feature-flags" Viewer features::flags;
    PUT "feature-flags/{flag}/enable" Administrator features::enable_flag;
    GET "deprecated-features" Viewer features::deprecated;
    GET "deprecated-features/used" Viewer features::deprecated;
    GET "global-parameters" Viewer features::global_parameters;
    GET "global-parameters/{parameter}" Viewer features::global_parameters;
    PUT "global-parameters/{parameter}" Administrator features::put_global_parameter;

    GET "vhosts" Viewer vhosts::list;
    GET "vhosts/{vhost}" Viewer vhosts::get;
    PUT "vhosts/{vhost}" Administrator vhosts::put;
    DELETE "vhosts/{vhost}" Administrator vhosts::delete;
    GET "vhosts/{vhost}/permissions" Administrator users::permissions;
    GET "vhosts/{vhost}/topic-permissions" Administrator users::topic_permissions;
    GET "vhosts/{vhost}/connections" Viewer connections::list;
    GET "vhosts/{vhost}/channels" Viewer connections::channels;

    GET "users" Administrator users::list;
    GET "users/without-permissions" Administrator users::without_permissions;
    POST "users/bulk-delete" Administrator users::delete_many;
    GET "users/{user}" Administrator users::get;
    PUT "users/{user}" Administrator users::put;
    DELETE "users/{user}" Administrator users::delete;
    GET "users/{user}/permissions" Administrator users::permissions;
    GET "users/{user}/topic-permissions" Administrator users::topic_permissions;
    GET "permissions" Administrator users::permissions;
    GET "permissions/{vhost}/{user}" Administrator users::permission;
    PUT "permissions/{vhost}/{user}" Administrator users::put_permission;
    DELETE "permissions/{vhost}/{user}" Administrator users::delete_permission;
    GET "topic-permissions" Administrator users::topic_permissions;
    GET "topic-permissions/{vhost}/{user}" Administrator users::topic_permissions;
    PUT "topic-permissions/{vhost}/{user}" Administrator users::put_topic_permission;
    DELETE "topic-permissions/{vhost}/{user}" Administrator users::delete_topic_permissions;
    DELETE "topic-permissions/{vhost}/{user}/{exchange}" Administrator users::delete_topic_permissions;

    GET "exchanges" Viewer exchanges::list;
    GET "exchanges/{vhost}" Viewer exchanges::list;
    GET "exchanges/{vhost}/{exchange}" Viewer exchanges::get;
    PUT "exchanges/{vhost}/{exchange}" Operator exchanges::put;
    DELETE "exchanges/{vhost}/{exchange}" Operator exchanges::delete;
    POST "exchanges/{vhost}/{exchange}/publish" Operator messages::publish;
    GET "exchanges/{vhost}/{source}/bindings/source" Viewer bindings::list;
    GET "exchanges/{vhost}/{exchange}/bindings/destination" Viewer bindings::list;

    GET "queues" Viewer queues::list;
    GET "queues/detailed" Viewer queues::list;
    GET "queues/{vhost}" Viewer queues::list;
    GET "queues/{vhost}/{queue}" Viewer queues::get;
    PUT "queues/{vhost}/{queue}" Operator queues::put;
    DELETE "queues/{vhost}/{queue}" Operator queues::delete;
    DELETE "queues/{vhost}/{queue}/contents" Operator queues::purge;
    POST "queues/{vhost}/{queue}/get" Operator messages::get;
    GET "queues/{vhost}/{queue}/bindings" Viewer bindings::list;

    GET "bindings" Viewer bindings::list;
    GET "bindings/{vhost}" Viewer bindings::list;
    GET "bindings/{vhost}/e/{source}/q/{queue}" Viewer bindings::list;
    POST "bindings/{vhost}/e/{source}/q/{queue}" Operator bindings::post;
    GET "bindings/{vhost}/e/{source}/q/{queue}/{key}" Viewer bindings::get;
    DELETE "bindings/{vhost}/e/{source}/q/{queue}/{key}" Operator bindings::delete;
    GET "bindings/{vhost}/e/{source}/e/{exchange}" Viewer bindings::list;
    POST "bindings/{vhost}/e/{source}/e/{exchange}" Operator bindings::post;
    GET "bindings/{vhost}/e/{source}/e/{exchange}/{key}" Viewer bindings::get;
    DELETE "bindings/{vhost}/e/{source}/e/{exchange}/{key}" Operator bindings::delete;

    GET "policies" Viewer policies::list;
    GET "policies/{vhost}" Viewer policies::list;
    GET "policies/{vhost}/{policy}" Viewer policies::get;
    PUT "policies/{vhost}/{policy}" PolicyMaker policies::put;
    DELETE "policies/{vhost}/{policy}" PolicyMaker policies::delete;
    GET "operator-policies" Viewer policies::list_operator;
    GET "operator-policies/{vhost}" Viewer policies::list_operator;
    GET "operator-policies/{vhost}/{operator_policy}" Viewer policies::get;
    PUT "operator-policies/{vhost}/{operator_policy}" Administrator policies::put;
    DELETE "operator-policies/{vhost}/{operator_policy}" Administrator policies::delete;
    GET "parameters" Viewer policies::parameters;
    GET "parameters/{component}" Viewer policies::parameters;
    GET "parameters/{component}/{vhost}" Viewer policies::parameters;

    GET "vhost-limits" Viewer limits::of_vhosts;
    GET "vhost-limits/{vhost}" Viewer limits::of_vhosts;
    PUT "vhost-limits/{vhost}/{limit}" Administrator limits::put;
    DELETE "vhost-limits/{vhost}/{limit}" Administrator limits::delete;
    GET "user-limits" Administrator limits::of_users;
    GET "user-limits/{user}" Administrator limits::of_users;
    PUT "user-limits/{user}/{limit}" Administrator limits::put;
    DELETE "user-limits/{user}/{limit}" Administrator limits::delete;

    GET "connections" Viewer connections::list;
    GET "connections/username/{user}" Viewer connections::list;
    DELETE "connections/username/{user}" Operator connections::close;
    GET "connections/{connection}" Viewer connections::get;
    DELETE "connections/{connection}" Operator connections::close;
    GET "connections/{connection}/channels" Viewer connections::channels;
    GET "channels" Viewer connections::channels;
    GET "channels/{channel}" Viewer connections::channel;
    GET "consumers" Viewer connections::consumers;
    GET "consumers/{vhost}" Viewer connections::consumers;

    GET "definitions" Administrator definitions::get;
    POST "definitions" Administrator definitions::post;
    GET "definitions/{vhost}" Administrator definitions::get;
    POST "definitions/{vhost}" Administrator definitions::post;
};

/// Finds the route of a request. Fails with 404, or with 405 if only the method differs.
pub(super) fn find(method: &str, path: &str) -> ApiResult<(&'static Route, Parameters)> {
    let segments = split(path)?;
    let method = if method == "HEAD" { "GET" } else { method };
    let mut allowed = Vec::new();
    for route in ROUTES {
        match route.parameters(&segments) {
            Some(parameters) if route.method == method => return Ok((route, parameters)),
            Some(_) => allowed.push(route.method),
            None => {}
        }
    }
    Err(if allowed.is_empty() {
        ApiError::not_found()
    } else {
        ApiError::method_not_allowed(&allowed.join(", "))
    })
}

/// Returns the vhost that a path names.
pub(crate) fn vhost_of(path: &str) -> Option<String> {
    let segments = split(path).ok()?;
    let parameters = ROUTES.iter().find_map(|route| route.parameters(&segments))?;
    parameters.into_iter().find(|(name, _)| *name == "vhost").map(|(_, vhost)| vhost)
}

/// Splits a path, and then decodes each segment once, so that `%2F` is part of a name.
fn split(path: &str) -> ApiResult<Vec<String>> {
    let path = path.strip_prefix("/api/").ok_or_else(ApiError::not_found)?;
    let decode = |segment: &str| match percent_decode_str(segment).decode_utf8() {
        Ok(text) => Ok(text.into_owned()),
        Err(_) => Err(format!("invalid path segment '{segment:.80}': expected percent-encoded UTF-8").into()),
    };
    path.strip_suffix('/').unwrap_or(path).split('/').map(decode).collect()
}

impl Route {
    fn parameters(&self, segments: &[String]) -> Option<Parameters> {
        if self.path.split('/').count() != segments.len() {
            return None;
        }
        let mut parameters = Vec::new();
        for (pattern, segment) in self.path.split('/').zip(segments) {
            match pattern.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
                Some(name) => parameters.push((name, segment.clone())),
                None if pattern == segment => {}
                None => return None,
            }
        }
        Some(parameters)
    }
}
