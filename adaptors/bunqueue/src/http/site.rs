//! Authenticates, routes and answers HTTP requests.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRequestParts as _, Query, Request, WebSocketUpgrade};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::post::Guard;
use framegate_adaptor_api::{BodyError, Client, HttpContext, LoginError, origin_may_ask, read_body};
use framegate_broker::{BrokerError, Name, Principal};
use serde_json::json;

use super::answer::{json, json_later, text};
use super::caller::{Caller, failure};
use super::describe::document;
use super::events::{self, Wanted};
use super::fields::{fields, leading_number};
use super::find::{Found, find};
use super::late::Late;
use super::pages;
use super::socket::Talk;
use super::table::{Does, Page};
use crate::adaptor::fields_of;
use crate::clock::stopped;
use crate::codec::{Item, MapWriter, from_json, to_json, whole};
use crate::commands::{Fields, Op};
use crate::conversation::{Conversation, Sums, prometheus_text};
use crate::limits::{DASHBOARD_QUEUES, LISTENERS_MAX, MESSAGE_BYTES_MAX, PAYLOAD_BYTES_MAX};
use crate::measures::{MEASURES, Transport};
use crate::news::{Hub, Presence};
use crate::reply::reply_json;
use crate::settings::Settings;

/// The principal for routes that need no authentication.
const NOBODY: &str = "bunqueue-http";

/// State shared by all requests to a listener.
pub(crate) struct Site {
    context: HttpContext,
    pub(crate) settings: Settings,
    guard: Guard,
    hub: Arc<Hub>,
    /// The serialized OpenAPI document.
    document: Bytes,
}

impl Site {
    pub(crate) fn new(context: &HttpContext) -> Self {
        // The settings were validated at startup.
        let settings = Settings::read(&context.settings).unwrap_or_default();
        let hub = Hub::of(&context.vhost);
        let document = document(context.anonymous).json().to_string().into();
        Self { context: context.clone(), guard: settings.guard(), settings, hub, document }
    }

    /// Returns whether the request's origin is allowed.
    pub(crate) fn may_ask(&self, request: &Request) -> bool {
        origin_may_ask(request.uri(), request.headers(), &self.context.settings)
    }

    /// Handles any request other than a CORS preflight.
    pub(crate) async fn answer(&self, request: Request) -> Response {
        let (mut parts, body) = request.into_parts();
        let query = query(&parts.uri);
        let found = find(parts.method.as_str(), parts.uri.path());
        let client = match &found {
            Some(Found { route, .. }) if self.is_open(route.does) => self.nobody(),
            _ => match self.log_in(&parts.headers, &query).await {
                Ok(client) => client,
                Err(LoginError::Broker(error)) => return json(&failure(&error.to_string()), 503),
                Err(_) => {
                    self.hub.tell("auth:failed", json!({"transport": "http"}));
                    return json(&failure("Unauthorized"), 401);
                }
            },
        };
        if let Err(error) = client.check_vhost() {
            return json(&failure(&error.to_string()), 403);
        }
        let Some(found) = found else { return json(&failure("Not found"), 404) };
        let fields =
            match self.body(&found, &parts.headers, body).await.map(|body| fields(&found, &query, &body)) {
                Ok(Ok(fields)) => fields,
                Ok(Err(refusal)) => return json(&failure(&refusal.0), found.route.refused),
                Err((status, error)) => return json(&failure(&error), status),
            };
        let queue = || Some(found.text("queue")).filter(|queue| !queue.is_empty()).map(str::to_owned);
        let refused = found.route.refused;
        match found.route.does {
            Does::Command(op) => self.command(self.caller(client), op, fields, refused).await,
            Does::Flat(op) => respond(&flat(&self.caller(client).run(op, fields).await), refused),
            Does::Page(page) => self.page(self.caller(client), page, &found, &query).await,
            Does::Events => {
                let seen = parts.headers.get("last-event-id").and_then(|id| id.to_str().ok());
                let after = seen.map(leading_number).filter(|id| *id > 0.0).map(|id| id as u64);
                events::open(&self.context, client, Wanted { queue: queue(), after }).await
            }
            Does::Socket => self.socket(&mut parts, client, queue()).await,
            Does::Describe => text(StatusCode::OK, "application/json", self.document.clone()),
        }
    }

    fn caller(&self, client: Client) -> Caller {
        Caller::new(client, self.conversation())
    }

    fn conversation(&self) -> Conversation {
        Conversation::new(self.guard.clone(), Arc::clone(&self.hub))
    }

    /// Upgrades to a WebSocket with a dedicated broker connection.
    async fn socket(&self, parts: &mut Parts, client: Client, queue: Option<String>) -> Response {
        if MEASURES.connections(Transport::WebSocket) >= LISTENERS_MAX {
            return json(&failure("Too many WebSocket connections"), 503);
        }
        let Ok(upgrade) = WebSocketUpgrade::from_request_parts(parts, &()).await else {
            return text(StatusCode::BAD_REQUEST, "text/plain;charset=utf-8", "WebSocket upgrade failed");
        };
        let presence = Presence::new(Transport::WebSocket, &self.hub);
        let opened = async {
            let (connection, outbox) = client.connect("bunqueue over WebSocket")?;
            Ok::<_, BrokerError>((connection, outbox, self.hub.listen(&self.context, None).await?))
        };
        let (connection, outbox, listener) = match opened.await {
            Ok(opened) => opened,
            Err(error) => return json(&failure(&error.to_string()), 503),
        };
        let (context, conversation) = (self.context.clone(), self.conversation());
        let talk = Talk {
            context,
            client,
            conversation,
            connection,
            outbox,
            listener,
            queue,
            names: None,
            presence,
        };
        upgrade
            .max_message_size(MESSAGE_BYTES_MAX)
            .max_frame_size(MESSAGE_BYTES_MAX)
            .on_upgrade(|socket| talk.serve(socket))
    }

    fn is_open(&self, does: Does) -> bool {
        match does {
            Does::Page(Page::Prometheus) => !self.settings.metrics_auth,
            Does::Page(page) => page.is_open(),
            _ => false,
        }
    }

    fn nobody(&self) -> Client {
        let principal = Principal::unrestricted(Name::from_static(NOBODY));
        Client { broker: self.context.broker.clone(), principal, vhost: self.context.vhost.clone() }
    }

    /// Authenticates a request. If anonymous access is allowed, an unknown token falls back to it.
    async fn log_in(&self, headers: &HeaderMap, query: &[(String, String)]) -> Result<Client, LoginError> {
        let token = query.iter().find(|(name, _)| name == "access_token").map(|(_, token)| token.as_str());
        match self.context.client(headers, token).await {
            Err(LoginError::Refused) if self.context.anonymous => {
                self.context.client(&HeaderMap::new(), None).await
            }
            result => result,
        }
    }

    /// Reads the JSON body and converts it to MessagePack. The result is empty if an optional body is
    /// missing.
    async fn body(&self, found: &Found, headers: &HeaderMap, body: Body) -> Result<BytesMut, (u16, String)> {
        let route = found.route;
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
        if !route.needs_body && bytes.trim_ascii().is_empty() {
            return Ok(BytesMut::new());
        }
        let mut packed = BytesMut::with_capacity(bytes.len());
        if !bytes.trim_ascii_start().starts_with(b"{") || !from_json(&bytes, &mut packed) {
            return Err((400, "Invalid JSON body".to_owned()));
        }
        Ok(packed)
    }

    async fn command(&self, mut caller: Caller, op: Op, fields: BytesMut, refused: u16) -> Response {
        if !is_long(op, &fields) {
            return respond(&caller.run(op, fields).await, refused);
        }
        let stopping = self.context.stopping.clone();
        json_later(Body::new(Late::new(async move {
            Bytes::from(tokio::select! {
                reply = caller.run(op, fields) => reply_json(&reply).unwrap_or_else(|failure| failure),
                () = stopped(stopping) => failure(&BrokerError::Stopping.to_string()).to_string(),
            })
        })))
    }

    async fn page(
        &self,
        mut caller: Caller,
        page: Page,
        found: &Found,
        query: &[(String, String)],
    ) -> Response {
        let number = |name: &str| {
            let text = query.iter().find(|(own, _)| own == name).map(|(_, text)| leading_number(text));
            text.filter(|number| !number.is_nan()).map(|number| number.max(0.0) as usize)
        };
        let refused = found.route.refused;
        let value = match page {
            Page::Alive => return self.alive(),
            Page::Overview => {
                let reply = flat(&caller.run_json(Op::DashboardOverview, &json!({})).await);
                pages::overview(whole(&reply).map(|found| to_json(found.raw)).unwrap_or_default())
            }
            Page::Compact => {
                let before = pages::heap_now();
                caller.run_json(Op::CompactMemory, &json!({})).await;
                json!({"ok": true, "before": before, "after": pages::heap_now()})
            }
            Page::Dead => {
                return respond(
                    &dead(caller, found.text("queue"), number("limit"), number("offset")).await,
                    refused,
                );
            }
            _ => match caller.figures().await {
                Err(error) => json!({"ok": false, "status": "degraded", "error": error.to_string()}),
                Ok(figures) => match page {
                    Page::Health => pages::health(&figures),
                    Page::Ready => pages::ready(&figures),
                    Page::Stats => pages::stats(&figures),
                    Page::Metrics => pages::metrics(&figures),
                    Page::Summary => pages::summary(&figures),
                    Page::Workers => pages::workers(&figures, found.text("queue")),
                    Page::Queues => {
                        let (usual, most) = DASHBOARD_QUEUES;
                        let limit = number("limit").filter(|limit| *limit > 0).unwrap_or(usual).min(most);
                        pages::some_queues(&figures, limit, number("offset").unwrap_or(0))
                    }
                    Page::Prometheus => {
                        let body = prometheus_text(&figures, &Sums::of(&figures));
                        return text(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", body);
                    }
                    _ => pages::heap(&figures),
                },
            },
        };
        json(&value, refused)
    }

    fn alive(&self) -> Response {
        let (status, word) = match *self.context.broker.failure().borrow() {
            Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "storage has failed"),
            None => (StatusCode::OK, "OK"),
        };
        text(status, "text/plain;charset=utf-8", word)
    }
}

/// Converts a MessagePack reply to a JSON response. A failure gets the status `refused`.
fn respond(reply: &[u8], refused: u16) -> Response {
    let (status, body) = match reply_json(reply) {
        Ok(body) if fields_of(reply).is_truthy("ok") => (StatusCode::OK, body),
        Ok(body) | Err(body) => (StatusCode::from_u16(refused).unwrap_or(StatusCode::OK), body),
    };
    text(status, "application/json", body)
}

/// Returns whether the command may outlast the request timeout.
fn is_long(op: Op, fields: &[u8]) -> bool {
    let Some(Item::Map(map)) = whole(fields).map(|found| found.raw.item()) else { return false };
    match op {
        Op::WaitJob => true,
        Op::Pull | Op::PullBatch => Fields::of(map).lenient("timeout").is_some_and(|timeout| timeout > 0),
        _ => false,
    }
}

/// Moves the fields of `data` to the top level of a reply.
fn flat(reply: &[u8]) -> BytesMut {
    let fields = fields_of(reply);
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
async fn dead(mut caller: Caller, queue: &str, limit: Option<usize>, offset: Option<usize>) -> Bytes {
    let mut asked = json!({"queue": queue});
    if limit.is_some() || offset.is_some() {
        asked["filter"] = json!({"limit": limit, "offset": offset.unwrap_or(0)});
    }
    let list = caller.run_json(Op::Dlq, &asked).await;
    let Some(entries) = fields_of(&list).raw("entries") else { return list };
    let stats = flat(&caller.run_json(Op::GetDlqStats, &json!({"queue": queue})).await);
    let mut buffer = BytesMut::new();
    let mut map = MapWriter::begin(&mut buffer);
    map.bool("ok", true);
    map.raw("entries", entries.bytes());
    map.int_or_nil(
        "total",
        fields_of(&stats).map("stats").ok().flatten().and_then(|stats| stats.lenient("total")),
    );
    map.end();
    buffer.freeze()
}

fn query(uri: &Uri) -> Vec<(String, String)> {
    Query::<Vec<(String, String)>>::try_from_uri(uri).map(|Query(query)| query).unwrap_or_default()
}
