//! An authenticated request, as its handler sees it.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{Extensions, HeaderMap, Method, StatusCode, header};
use framegate_adaptor_api::http::{HttpContext, JsonBody, Query, is_origin_allowed};
use framegate_broker::{Access, Define, Kind, Name};
use framegate_management::identity::{Change, Directory, Identity, Outcome};
use framegate_management::{Caller, Error, Management, Role, Routing, VhostAdmin};
use serde_json::Value;

use super::error::{ApiError, ApiResult, json_response};
use super::fields::parse_object;
use super::listing::{self, Columns};
use super::multipart;
use super::routes::Parameters;
use crate::codec::MethodId;
use crate::failure::as_queue;

/// The name of the default exchange in paths.
const DEFAULT_EXCHANGE: &str = "amq.default";

pub(super) struct Call {
    pub(super) context: Arc<HttpContext>,
    pub(super) caller: Caller,
    pub(super) query: Query,
    pub(super) headers: HeaderMap,
    pub(super) extensions: Extensions,
    body: Option<JsonBody>,
    parameters: Parameters,
}

impl Call {
    /// Authenticates a request and checks its user's role and permissions, before reading the body.
    pub(super) async fn accept(
        context: Arc<HttpContext>,
        request: Request,
        role: Role,
        parameters: Parameters,
    ) -> ApiResult<Self> {
        let (head, body) = request.into_parts();
        // A browser adds cached Basic credentials to the requests of any page.
        if !is_origin_allowed(&head.uri, &head.headers, &Value::Null) {
            let reason = "requests from other origins are not allowed";
            return Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", reason));
        }
        // Some clients send their credentials only after a challenge, so there is no anonymous access.
        if !head.headers.contains_key(header::AUTHORIZATION) {
            return Err(ApiError::unauthorized("credentials are required"));
        }
        let vhost = parameters.iter().find(|(name, _)| *name == "vhost").map(|(_, vhost)| vhost.as_str());
        let client = context.client_for(vhost, &head.headers, None).await.map_err(Error::from)?;
        let caller = Management::new(&context).caller(client.principal);
        caller.require(role)?;
        let query = Query::parse(head.uri.query());
        let headers = head.headers;
        let extensions = head.extensions;
        let mut call = Self { context, caller, query, headers, extensions, body: None, parameters };
        // Definitions, which only administrators may read, still need a permission on their vhost.
        if head.method.is_safe() && role != Role::Administrator {
            call.show_all_vhosts_to(Role::Administrator);
        }
        if head.method == Method::PUT || head.method == Method::POST {
            call.authorize_body(role, head.method == Method::PUT)?;
            let body = JsonBody::read(body, &call.context.budget).await.map_err(|(status, reason)| {
                let is_busy = status == StatusCode::SERVICE_UNAVAILABLE;
                ApiError::new(status, if is_busy { "service_unavailable" } else { "bad_request" }, reason)
            })?;
            call.body = Some(body);
        }
        Ok(call)
    }

    /// Extends the request to the vhosts on which the user has no permission, if the user has `role`. As in
    /// RabbitMQ, administrators see all objects, and monitors see all totals.
    pub(super) fn show_all_vhosts_to(&mut self, role: Role) {
        if self.caller.has_role(role) {
            self.caller = self.caller.management().caller(self.caller.principal().clone().with_all_vhosts());
        }
    }

    /// Returns the routing statistics of each shard, or none while a shard is unavailable.
    pub(super) async fn routing(&self, vhost: Option<&Name>) -> Vec<Routing> {
        self.caller.routing(vhost).await.unwrap_or_default()
    }

    /// Checks the permission that the path alone implies, so that a user without it cannot make the server
    /// read a body. The broker checks the complete operation later.
    fn authorize_body(&self, role: Role, is_put: bool) -> ApiResult<()> {
        if role == Role::Administrator {
            return Ok(());
        }
        let vhost = self.vhost()?;
        let principal = self.caller.principal();
        let check = |access, kind, name: &Name| principal.check(access, kind, name, &vhost);
        let allowed = if self.parameter("source").is_some() {
            check(Access::Read, Kind::Exchange, &self.exchange("source")?)
        } else if self.parameter("exchange").is_some() {
            let access = if is_put { Access::Configure } else { Access::Write };
            check(access, Kind::Exchange, &self.exchange("exchange")?)
        } else if self.parameter("queue").is_some() {
            let access = if is_put { Access::Configure } else { Access::Read };
            let name = self.name("queue")?;
            // A stream is a topic.
            check(access, Kind::Queue, &name)
                .or_else(|error| check(access, Kind::Topic, &name).or(Err(error)))
        } else {
            Ok(())
        };
        allowed.map_err(|error| ApiError::in_vhost(error.into(), &vhost, MethodId::NONE))
    }

    /// Returns a parameter of the path, if the route has it.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(key, _)| *key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn required(&self, name: &str) -> ApiResult<&str> {
        self.parameter(name).ok_or_else(ApiError::not_found)
    }

    pub(super) fn name(&self, parameter: &str) -> ApiResult<Name> {
        Ok(Name::job_queue(self.required(parameter)?)?)
    }

    /// Returns the name of an exchange, which is empty for the default exchange.
    pub(super) fn exchange(&self, parameter: &str) -> ApiResult<Name> {
        match self.required(parameter)? {
            DEFAULT_EXCHANGE | "" => Ok(Name::default()),
            name => Ok(Name::declared(name)?),
        }
    }

    /// Returns the vhost in the path, which must exist and be open to the user.
    pub(super) fn vhost(&self) -> ApiResult<Name> {
        Ok(self.admin()?.name().clone())
    }

    /// Returns the vhost that a list is limited to, if the path has one.
    pub(super) fn scope(&self) -> ApiResult<Option<Name>> {
        self.parameter("vhost").map(|_| self.vhost()).transpose()
    }

    /// Like `vhost`, but returns the user's operations in the vhost.
    pub(super) fn admin(&self) -> ApiResult<VhostAdmin> {
        let vhost = Name::new(self.required("vhost")?).map_err(|_| ApiError::not_found())?;
        Ok(self.caller.vhost(&vhost)?)
    }

    /// Changes the topology of the vhost. Errors have the text of the AMQP `method`.
    pub(super) async fn define(&self, define: Define, method: MethodId) -> ApiResult<()> {
        let admin = self.admin()?;
        let stream = define.declared_topic().map(|spec| spec.name);
        let Err(error) = admin.define(define).await else { return Ok(()) };
        let error = match (stream, error.broker()) {
            (Some(name), Some(cause)) => as_queue(cause.clone(), &name).into(),
            _ => error,
        };
        Err(ApiError::in_vhost(error, admin.name(), method))
    }

    /// Returns whether a query parameter is `true`.
    pub(super) fn flag(&self, name: &str) -> ApiResult<bool> {
        let Some(text) = self.query.get(name) else { return Ok(false) };
        Ok(text.parse().map_err(|_| format!("invalid {name} '{text:.40}': expected true or false"))?)
    }

    pub(super) fn json(&self) -> ApiResult<Value> {
        Ok(parse_object(self.body.as_ref().map_or(&[][..], |body| body.bytes()))?)
    }

    /// Like `json`, but also accepts a form with the field `file`.
    pub(super) fn uploaded_json(&self) -> ApiResult<Value> {
        let body = self.body.as_ref().map_or(&[][..], |body| body.bytes());
        let content_type = self.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        Ok(parse_object(multipart::field(content_type.unwrap_or_default(), body, "file")?.unwrap_or(body))?)
    }

    /// Returns the name of the node that serves this request.
    pub(super) fn node(&self) -> &str {
        self.caller.management().shards().node_name()
    }

    pub(super) fn directory(&self) -> ApiResult<Arc<Directory>> {
        Ok(identity(self.caller.management())?.directory())
    }

    /// Applies changes to users or vhosts atomically. Returns whether the first one created an entry.
    pub(super) async fn change(&self, changes: Vec<Change>) -> ApiResult<bool> {
        let outcomes = self.caller.change_identity(changes).await?;
        Ok(matches!(outcomes.first(), Some(Outcome::Created)))
    }

    /// Responds with a list, sorted, paged and reduced to columns as the query asks.
    pub(super) fn list(&self, rows: impl IntoIterator<Item = Value>) -> ApiResult {
        Ok(json_response(StatusCode::OK, &listing::list(rows.into_iter().collect(), &self.query)?))
    }

    /// Responds with a page that the caller has selected from `total` rows.
    pub(super) fn page(&self, page: listing::Page, rows: Vec<Value>, total: usize) -> ApiResult {
        Ok(json_response(StatusCode::OK, &page.to_json(rows, &Columns::parse(&self.query)?, total, total)?))
    }

    /// Responds with one object, reduced to the requested columns.
    pub(super) fn object(&self, row: Value) -> ApiResult {
        Ok(json_response(StatusCode::OK, &Columns::parse(&self.query)?.select(row)))
    }
}

pub(super) fn identity(management: &Management) -> Result<Arc<Identity>, Error> {
    Identity::of(management.state()).ok_or_else(|| Error::unavailable("the user directory is not loaded"))
}
