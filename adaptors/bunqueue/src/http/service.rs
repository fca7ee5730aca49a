//! Authenticates, routes and answers HTTP requests.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts as _, Request, WebSocketUpgrade};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::connections::{self, HttpPeer, Tracked};
use framegate_adaptor_api::http::{BodyError, LongPoll, Query, begin_removal, extend_timeout, origin};
use framegate_adaptor_api::internal::{nearest_name, strip_byte_order_mark};
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::{Client, HttpContext, LoginError, read_body};
use framegate_broker::{BrokerError, Name, Principal};
use serde_json::json;

use super::body::ReplyBody;
use super::budget::ResponseBudget;
use super::extract::{command_fields, leading_number, pull_warnings};
use super::openapi::document;
use super::response::{json, text};
use super::routing::{RouteMatch, find};
use super::runner::{CommandRunner, failure};
use super::table::{Action, Page};
use super::{pages, sse};
use crate::adaptor::parse_fields;
use crate::codec::{Item, JobCodec, MapWriter, Raw, from_json, to_json_value};
use crate::commands::{Fields, Op};
use crate::handlers::{Handler, JobSums, render_prometheus};
use crate::limits::{
    DASHBOARD_QUEUES, JOB_WAIT_MS_MAX, MESSAGE_BYTES_MAX, PAYLOAD_BYTES_MAX, SUBSCRIBERS_MAX,
};
use crate::metrics::{Metrics, Transport};
use crate::services::Services;
use crate::session::WsSession;
use crate::settings::Settings;
use crate::shutdown::stopped;

/// The principal for routes that need no authentication.
const PUBLIC_PRINCIPAL: &str = "bunqueue-http";

/// State shared by all requests to a listener.
pub(crate) struct HttpService {
    pub(super) context: HttpContext,
    pub(crate) settings: Settings,
    /// The services of the listener's vhost, if that is on this shard.
    services: Option<Arc<Services>>,
    metrics: Arc<Metrics>,
    codec: JobCodec,
    budget: Arc<ResponseBudget>,
    /// The serialized OpenAPI document.
    document: Bytes,
}

impl HttpService {
    pub(crate) fn new(context: &HttpContext, services: Option<Arc<Services>>) -> Self {
        // The settings were validated at startup.
        let settings = Settings::read(&context.settings).unwrap_or_default();
        let document = document(context.anonymous).json().to_string().into();
        Self {
            context: context.clone(),
            settings,
            services,
            metrics: context.state().get(),
            codec: JobCodec::new(&context.adaptors, &context.state).configured(&context.settings),
            budget: context.state().get(),
            document,
        }
    }

    /// Handles any request other than a CORS preflight.
    pub(crate) async fn handle(&self, request: Request) -> Response {
        let (mut parts, body) = request.into_parts();
        let query = Query::parse(parts.uri.query());
        let matched = find(parts.method.as_str(), parts.uri.path());
        let vhost = match selected_vhost(&query) {
            Ok(vhost) => vhost.unwrap_or_else(|| self.context.vhost.clone()),
            Err(error) => return json(&failure(&error), 400),
        };
        // Without a login, a client must learn nothing of the other vhosts.
        let is_public = |action| vhost == self.context.vhost && self.is_public(action);
        let client = match &matched {
            Some(RouteMatch { route, .. }) if is_public(route.action) => self.public_client(),
            _ => match self.log_in(&parts.headers, &query).await {
                Ok(client) => Client { vhost, ..client },
                Err(error @ (LoginError::Broker(_) | LoginError::Unavailable)) => {
                    return json(&failure(&error.to_string()), 503);
                }
                Err(error) => {
                    if let Some(services) = &self.services {
                        services.hub.emit("auth:failed", json!({"transport": "http"}));
                    }
                    return json(&failure(&error.explain("Unauthorized")), 401);
                }
            },
        };
        if let Err(error) = client.check_vhost() {
            return json(&failure(&error.to_string()), 403);
        }
        let Some(services) = self.services_of(&client.vhost) else {
            return json(&failure(&format!("Vhost '{}' does not exist", client.vhost)), 404);
        };
        let Some(matched) = matched else { return json(&failure("Not found"), 404) };
        // These are `GET` requests, but they change jobs.
        if matches!(matched.route.action, Action::Command(Op::Pull) | Action::Socket) {
            let access = origin::check(&parts.headers, &parts.extensions, &self.context.settings);
            if origin::may_be_forged(&parts.method, &parts.headers, &parts.extensions, access) {
                return json(&failure(origin::FORGERY_DETAIL), 403);
            }
        }
        let body = self.body(&matched, &parts.headers, body).await;
        if body.as_ref().is_ok_and(|body| names_other_vhost(body, &client.vhost)) {
            return json(&failure("Send 'vhost' in the URL, as a query parameter"), 400);
        }
        let fields = match body.map(|body| command_fields(self.context.state(), &matched, &query, &body)) {
            Ok(Ok(fields)) => fields,
            Ok(Err(error)) => return json(&failure(&error.0), matched.route.error_status),
            Err((status, error)) => return json(&failure(&error), status),
        };
        let queue = || Some(matched.text("queue")).filter(|queue| !queue.is_empty()).map(str::to_owned);
        let error_status = matched.route.error_status;
        match matched.route.action {
            Action::Command(op) if is_long_poll(op, &fields) => {
                let checked = LongPoll::cancel_if_ended(&parts.extensions, self.context.state());
                checked.await;
                LongPoll::begin(&parts.extensions);
                match self.track(&parts, &client, connections::Transport::LongPoll) {
                    Ok(tracked) => {
                        let mut runner = self.runner(services, client);
                        if op == Op::Pull {
                            let warnings = pull_warnings(&query);
                            warnings.log(self.context.state());
                            runner.set_warnings(warnings);
                        }
                        Box::pin(self.long_poll(runner, tracked, op, fields, error_status)).await
                    }
                    Err(error) => refused(&error),
                }
            }
            Action::Command(op) => {
                let mut runner = self.runner(services, client);
                runner.end_pull_at(self.context.stopping.clone());
                runner.set_trace(TraceContext::from_http(&parts.headers));
                let reply = runner.run(op, fields).await;
                if runner.has_pulled_jobs() {
                    // Otherwise a revocation could withhold the finished response.
                    begin_removal().await;
                }
                respond(runner.finish(&reply, error_status))
            }
            Action::Flat(op) => {
                let mut runner = self.runner(services, client);
                let reply = flatten_data(&runner.run(op, fields).await);
                respond(runner.finish(&reply, error_status))
            }
            Action::Page(page) => self.page(self.runner(services, client), page, &matched, &query).await,
            Action::Events => {
                let header = parts.headers.get("last-event-id").and_then(|id| id.to_str().ok());
                let after = header.map(leading_number).filter(|id| *id > 0.0).map(|id| id as u64);
                let tracked = match self.track(&parts, &client, connections::Transport::EventStream) {
                    Ok(tracked) => tracked,
                    Err(error) => return refused(&error),
                };
                sse::open(&services.context(&self.context), &services, client, tracked, queue(), after).await
            }
            Action::Socket => self.websocket(&mut parts, services, client, queue()).await,
            Action::Describe => text(StatusCode::OK, "application/json", self.document.clone()),
        }
    }

    fn track(
        &self,
        parts: &Parts,
        client: &Client,
        transport: connections::Transport,
    ) -> Result<Tracked, BrokerError> {
        HttpPeer::new("bunqueue", &parts.headers, &parts.extensions).track(
            self.context.state(),
            client,
            transport,
        )
    }

    /// Returns the services of a vhost, or `None` if this shard does not have it.
    fn services_of(&self, vhost: &Name) -> Option<Arc<Services>> {
        if *vhost == self.context.vhost {
            return self.services.clone();
        }
        self.context.broker.has_vhost(vhost).then(|| Services::select(&self.context, vhost))
    }

    fn runner(&self, services: Arc<Services>, client: Client) -> CommandRunner {
        CommandRunner::new(client, Handler::new(services, self.codec.clone()), Arc::clone(&self.budget))
    }

    /// Upgrades to a WebSocket with a dedicated broker connection.
    async fn websocket(
        &self,
        parts: &mut Parts,
        services: Arc<Services>,
        client: Client,
        queue: Option<String>,
    ) -> Response {
        if self.metrics.connections(Transport::WebSocket) >= SUBSCRIBERS_MAX {
            return json(&failure("Too many WebSocket connections"), 503);
        }
        let Ok(upgrade) = WebSocketUpgrade::from_request_parts(parts, &()).await else {
            return text(StatusCode::BAD_REQUEST, "text/plain;charset=utf-8", "WebSocket upgrade failed");
        };
        let tracked = match self.track(parts, &client, connections::Transport::WebSocket) {
            Ok(tracked) => tracked,
            Err(error) => return refused(&error),
        };
        let session = match WsSession::open(services.context(&self.context), services, client, queue).await {
            Ok(session) => session,
            Err(error) => return json(&failure(&error.to_string()), 503),
        };
        upgrade
            .max_message_size(MESSAGE_BYTES_MAX)
            .max_frame_size(MESSAGE_BYTES_MAX)
            .on_upgrade(|websocket| session.serve(websocket, tracked))
    }

    fn is_public(&self, action: Action) -> bool {
        match action {
            Action::Page(Page::Prometheus) => !self.settings.metrics_auth,
            Action::Page(page) => page.is_public(),
            _ => false,
        }
    }

    fn public_client(&self) -> Client {
        let principal = Principal::unrestricted(Name::from_static(PUBLIC_PRINCIPAL));
        Client { broker: self.context.broker.clone(), principal, vhost: self.context.vhost.clone() }
    }

    /// Authenticates a request. If anonymous access is allowed, an unknown token falls back to it.
    async fn log_in(&self, headers: &HeaderMap, query: &Query) -> Result<Client, LoginError> {
        let token = query.get("access_token");
        match self.context.client_for(query.get("vhost"), headers, token).await {
            Err(error) if error.is_unverified() && self.context.allows_anonymous() => {
                self.context.client(&HeaderMap::new(), None).await
            }
            result => result,
        }
    }

    /// Reads the JSON body and converts it to MessagePack. The result is empty if an optional body is
    /// missing.
    async fn body(
        &self,
        matched: &RouteMatch,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<BytesMut, (u16, String)> {
        let route = matched.route;
        if !route.takes_body() {
            return Ok(BytesMut::new());
        }
        let read = read_body(headers, body, PAYLOAD_BYTES_MAX, &self.context.budget).await;
        let bytes = read.map_err(|error| {
            let status = match error {
                BodyError::TooLarge { .. } => 413,
                BodyError::Stalled => 408,
                BodyError::Broken => 400,
            };
            (status, error.to_string())
        })?;
        let json = strip_byte_order_mark(&bytes);
        if !route.needs_body && json.trim_ascii().is_empty() {
            return Ok(BytesMut::new());
        }
        let mut packed = BytesMut::with_capacity(bytes.len());
        if !json.trim_ascii_start().starts_with(b"{") || !from_json(json, &mut packed) {
            return Err((400, "Invalid JSON body".to_owned()));
        }
        Ok(packed)
    }

    async fn long_poll(
        &self,
        mut runner: CommandRunner,
        tracked: Tracked,
        op: Op,
        fields: BytesMut,
        error_status: u16,
    ) -> Response {
        let tracked = Arc::new(tracked);
        let stopping = self.context.stopping.clone();
        runner.track(Arc::clone(&tracked));
        // The command has a timeout of its own, which is at most this long.
        extend_timeout(Duration::from_millis(JOB_WAIT_MS_MAX.unsigned_abs()));
        let reply = tokio::select! {
            reply = tracked.run(runner.run(op, fields)) => reply,
            () = stopped(stopping) => return json(&failure(&BrokerError::Stopping.to_string()), error_status),
        };
        match reply {
            Ok(reply) => respond(runner.finish(&reply, error_status)),
            Err(disconnect) => {
                let status = if disconnect.is_access_lost() { 401 } else { error_status };
                json(&failure(&disconnect.reason), status)
            }
        }
    }

    async fn page(
        &self,
        mut runner: CommandRunner,
        page: Page,
        matched: &RouteMatch,
        query: &Query,
    ) -> Response {
        let number = |name: &str| {
            let text = query.get(name).map(leading_number);
            text.filter(|number| !number.is_nan()).map(|number| number.max(0.0) as usize)
        };
        let error_status = matched.route.error_status;
        let value = match page {
            Page::Alive => return self.alive(),
            Page::Overview => {
                let reply = flatten_data(&runner.run_json(Op::DashboardOverview, &json!({})).await);
                pages::overview(Raw::parse(&reply).map(to_json_value).unwrap_or_default())
            }
            Page::Compact => {
                let before = pages::memory_snapshot();
                runner.run_json(Op::CompactMemory, &json!({})).await;
                json!({"ok": true, "before": before, "after": pages::memory_snapshot()})
            }
            Page::Dlq => {
                let reply =
                    dlq_page(&mut runner, matched.text("queue"), number("limit"), number("offset")).await;
                return respond(runner.finish(&reply, error_status));
            }
            _ => match runner.stats().await {
                Err(error) => json!({"ok": false, "status": "degraded", "error": error.to_string()}),
                Ok(stats) => match page {
                    Page::Health => pages::health(&self.metrics, &stats),
                    Page::Ready => pages::ready(&stats),
                    Page::Stats => pages::stats(&stats),
                    Page::Metrics => pages::metrics(&stats),
                    Page::Summary => pages::summary(&stats),
                    Page::Workers => pages::workers(&stats, matched.text("queue")),
                    Page::Queues => {
                        let (default, max) = DASHBOARD_QUEUES;
                        let limit = number("limit").filter(|limit| *limit > 0).unwrap_or(default).min(max);
                        pages::queue_page(&stats, limit, number("offset").unwrap_or(0))
                    }
                    Page::Prometheus => {
                        let body = render_prometheus(&self.metrics, &stats, &JobSums::new(&stats));
                        return text(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", body);
                    }
                    _ => pages::heap(&stats),
                },
            },
        };
        json(&value, error_status)
    }

    fn alive(&self) -> Response {
        let (status, body) = match *self.context.broker.failure().borrow() {
            Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "storage has failed"),
            None => (StatusCode::OK, "OK"),
        };
        text(status, "text/plain;charset=utf-8", body)
    }
}

/// Reads the parameter `vhost`. bunqueue ignores unknown input, but a mistake in this would mix the jobs of tenants.
fn selected_vhost(query: &Query) -> Result<Option<Name>, String> {
    let selected = query.get("vhost");
    for (name, value) in query.iter() {
        if name == "vhost" && selected != Some(value) {
            return Err("Query parameter 'vhost' is repeated, but takes one value".to_owned());
        }
        if name != "vhost" && nearest_name(name, ["vhost"]).is_some() {
            return Err(format!("Unknown query parameter {name:?}; did you mean 'vhost'?"));
        }
    }
    selected.map(Name::declared).transpose().map_err(|error| format!("Invalid vhost: {error}"))
}

fn names_other_vhost(body: &[u8], vhost: &str) -> bool {
    parse_fields(body).text("vhost").is_some_and(|named| named != vhost)
}

fn respond((status, body): (u16, Bytes)) -> Response {
    let body = Body::new(ReplyBody::new(body));
    let mut response = text(StatusCode::from_u16(status).unwrap_or(StatusCode::OK), "application/json", body);
    if status == 503 {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

/// Responds to a stream or long poll that the connection registry did not admit.
fn refused(error: &BrokerError) -> Response {
    json(&failure(&error.to_string()), if matches!(error, BrokerError::Limit { .. }) { 503 } else { 403 })
}

/// Returns whether the command may outlast the request timeout.
fn is_long_poll(op: Op, fields: &[u8]) -> bool {
    let Some(Item::Map(map)) = Raw::parse(fields).map(Raw::item) else { return false };
    match op {
        Op::WaitJob => true,
        Op::Pull | Op::PullBatch => {
            Fields::new(map).lenient_int("timeout").is_some_and(|timeout| timeout > 0)
        }
        _ => false,
    }
}

/// Moves the fields of `data` to the top level of a reply.
fn flatten_data(reply: &[u8]) -> BytesMut {
    let fields = parse_fields(reply);
    let data = fields.map("data").ok().flatten().unwrap_or_default();
    let mut buffer = BytesMut::with_capacity(reply.len());
    let mut map = MapWriter::begin(&mut buffer);
    for (name, value) in fields.iter().filter(|(name, _)| *name != "data").chain(data.iter()) {
        map.raw(name, value.bytes());
    }
    map.end();
    buffer
}

/// Fetches a page of DLQ entries and their total count.
async fn dlq_page(
    runner: &mut CommandRunner,
    queue: &str,
    limit: Option<usize>,
    offset: Option<usize>,
) -> Bytes {
    let mut request = json!({"queue": queue});
    if limit.is_some() || offset.is_some() {
        request["filter"] = json!({"limit": limit, "offset": offset.unwrap_or(0)});
    }
    let list = runner.run_json(Op::Dlq, &request).await;
    let Some(entries) = parse_fields(&list).raw("entries") else { return list };
    let stats = flatten_data(&runner.run_json(Op::GetDlqStats, &json!({"queue": queue})).await);
    let mut buffer = BytesMut::new();
    let mut map = MapWriter::begin(&mut buffer);
    map.bool("ok", true);
    map.raw("entries", entries.bytes());
    map.int_or_nil(
        "total",
        parse_fields(&stats).map("stats").ok().flatten().and_then(|stats| stats.lenient_int("total")),
    );
    map.end();
    buffer.freeze()
}
