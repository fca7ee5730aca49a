//! The routes under `/v1/subscriptions`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use framegate_adaptor_api::state::Owner;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::Secret;
use framegate_adaptor_api::{Client, Warnings};
use framegate_broker::{FeedEvent, Name};
use serde_json::{Value, json};
use uuid::Uuid;

use super::delivery::may_read;
use super::record::{FORMAT, Record, Status};
use super::service::{Change, Webhooks, not_found};
use super::spec::Spec;
use super::table::{Action, RESOURCES};
use super::{handshake, merge};
use crate::event::{Location, format_time};
use crate::http::history::HistoryRequest;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::resource::Resource;
use crate::http::response::{json_response, typed_response};
use crate::http::{Context, access};
use crate::limits::WEBHOOK_BYTES_MAX;
use crate::source::group::{START_POSITIONS, parse_start};

/// Builds the routes and starts the vhost's webhook service.
pub(crate) fn router(context: Arc<Context>) -> Router {
    let webhooks = context.http.per_vhost(|| Webhooks::start(Arc::clone(&context)));
    Router::new()
        .route("/v1/subscriptions", any(serve))
        .route("/v1/subscriptions/{*rest}", any(serve))
        .with_state(Routes { context, webhooks })
}

async fn serve(State(routes): State<Routes>, request: Request) -> Response {
    routes.dispatch(request).await.unwrap_or_else(|problem| problem.response())
}

#[derive(Clone)]
struct Routes {
    context: Arc<Context>,
    webhooks: Arc<Webhooks>,
}

impl Routes {
    async fn dispatch(&self, request: Request) -> Result<Response, Problem> {
        let http = &self.context.http;
        let (head, request_body) = request.into_parts();
        let Some((resource, params)) = Resource::find(RESOURCES, head.uri.path().trim_end_matches('/'))
        else {
            return Err(Problem::new(404, "not_found", format!("no route for {}", head.uri.path())));
        };
        if head.method == Method::OPTIONS {
            return Ok(resource.options(&head.headers));
        }
        let query = Query::parse(head.uri.query());
        if let Some(vhost) = query.get("vhost").filter(|vhost| *vhost != http.vhost.as_str()) {
            let detail = format!("{vhost:?} is not supported: subscriptions use the listener's vhost");
            return Err(Problem::at(Location::Query("vhost"), &detail));
        }
        let Some((action, route)) = resource.action(&head.method) else { return Ok(resource.not_allowed()) };
        self.webhooks.wait_until_loaded().await?;
        let read_body = async || {
            route.check_query(&query)?;
            route.read_body(&self.context, &head.headers, request_body, WEBHOOK_BYTES_MAX).await
        };
        // The token in the callback URL authenticates the receiver.
        if let (Action::Consent, [id, token]) = (action, params.as_slice()) {
            read_body().await?;
            return self.consent(id, token, &head.headers).await;
        }
        let client =
            access::log_in(&self.context, &head.headers, &head.extensions, &query, None, false).await?;
        client.check_vhost()?;
        let bytes = read_body().await?;
        let json = match action {
            Action::Create | Action::Replace | Action::Patch => framegate_broker::json::parse(&bytes)
                .map_err(|error| {
                    Problem::new(400, "bad_request", format!("the body is not JSON: {error}"))
                })?,
            _ => Value::Null,
        };
        let record = || self.find(&client, params.first().copied().unwrap_or_default());
        // An owner who has lost a permission may only read and delete the subscription.
        if matches!(
            action,
            Action::Deliveries
                | Action::Test
                | Action::Pause
                | Action::Enable
                | Action::Replay
                | Action::ListDeadLetters
                | Action::ResendDeadLetters
        ) && !client.principal.has_tag("administrator")
        {
            record()?.spec.check_permissions(&client.principal, &client.vhost)?;
        }
        let body = match action {
            Action::List => self.list(&client, &query)?,
            Action::Create => return self.create(&client, json).await,
            Action::Get => self.view(&*record()?, None),
            Action::Replace => self.replace(&client, &*record()?, json).await?,
            Action::Patch => self.patch(&client, &*record()?, json).await?,
            Action::Delete => {
                self.webhooks.apply(Change::Delete(record()?.id.clone())).await?;
                return Ok(StatusCode::NO_CONTENT.into_response());
            }
            Action::Deliveries => json!({"deliveries": self.webhooks.history(&record()?.id).json()}),
            Action::Test => self.test(&*record()?).await?,
            Action::Pause => self.pause(&*record()?).await?,
            Action::Enable => self.enable(&client, &*record()?).await?,
            Action::Replay => return self.replay(&*record()?, &query).await,
            Action::ListDeadLetters => return self.list_dead_letters(&client, &*record()?, &query).await,
            Action::ResendDeadLetters => {
                let resent = self.webhooks.resend(&*record()?).await?;
                return Ok(json_response(StatusCode::ACCEPTED, &json!({"resent": resent})));
            }
            Action::DiscardDeadLetters => {
                let record = record()?;
                let removed = self.webhooks.dead_letters(&record)?.discard().await?;
                let user = client.principal.name().as_str();
                tracing::info!(user, webhook = record.id, removed, "dead letters discarded");
                json!({"removed": removed})
            }
            Action::Consent => return Err(not_found()),
        };
        Ok(json_response(StatusCode::OK, &body))
    }

    /// Looks up a subscription. Another user's is reported as missing, so that its existence is not revealed.
    fn find(&self, client: &Client, id: &str) -> Result<Arc<Record>, Problem> {
        let record = self.webhooks.get(id)?;
        if !record.owner.may_manage(&client.principal) {
            return Err(not_found());
        }
        check_partial_rights(client, &record)?;
        Ok(record)
    }

    fn view(&self, record: &Record, revealed: Option<&Secret>) -> Value {
        let mut view = record.view(self.context.http.broker_now_ms(), revealed);
        // This pause is not stored, so it ends when the permission is restored.
        if record.status == Status::Active && !self.webhooks.is_authorized(record) {
            let is_inherited = record.owner.is_inherited(&self.context.http);
            view["status"] = if is_inherited { "disabled" } else { "paused" }.into();
            view["reason"] = if is_inherited { "inherited" } else { "forbidden" }.into();
        }
        // The status cannot tell the owner of the expiry, because the login that asks also resumes the webhook.
        if let Some(at_ms) = record.owner.grant_expires_at_ms() {
            let verb = if at_ms <= now_ms() { "expired" } else { "expires" };
            let time = format_time(at_ms);
            let warning = format!(
                "this webhook's JWT {verb} at {time}, after which it pauses unless its owner keeps logging in; \
                 POST to /v1/subscriptions/{}/enable with a newer token, or create it with a long-lived token",
                record.id
            );
            view["warnings"] = json!([warning]);
        }
        let history = self.webhooks.history(&record.id);
        if let Some(error) = history.last_error() {
            view["lastError"] = error.into();
        }
        if let Some(at_ms) = history.next_attempt_ms().filter(|_| view["status"] == "active") {
            view["nextAttemptAt"] = format_time(at_ms).into();
        }
        view
    }

    fn list(&self, client: &Client, query: &Query) -> Result<Value, Problem> {
        let topic = query.get("topic").map(Name::declared).transpose()?;
        let views: Vec<Value> = self
            .webhooks
            .list()
            .iter()
            .filter(|record| record.owner.may_manage(&client.principal))
            .filter(|record| check_partial_rights(client, record).is_ok())
            .filter(|record| topic.as_deref().is_none_or(|topic| record.spec.config.topic == topic))
            .map(|record| self.view(record, None))
            .collect();
        Ok(json!({"subscriptions": views}))
    }

    /// Reads a definition. `old` is the one that it replaces.
    fn read_spec(&self, json: Value, old: Option<&Spec>) -> Result<Spec, Problem> {
        let spec = Spec::read(json, &self.context.settings.webhooks)?;
        spec.check_effect(old)?;
        Ok(spec)
    }

    async fn create(&self, client: &Client, json: Value) -> Result<Response, Problem> {
        let mut spec = self.read_spec(json, None)?;
        let warnings = check_creator(client, &spec)?;
        let mut generated = None;
        if spec.secret.is_none() {
            let secret = Secret::generate()
                .ok_or_else(|| Problem::new(500, "internal", "failed to generate a secret"))?;
            spec.secret = Some(secret.text());
            generated = Some(secret);
        }
        let id = Uuid::now_v7().to_string();
        let (status, allowed_rate) = self.webhooks.dispatcher().handshake(&id, &spec).await?;
        if !spec.config.is_pattern() {
            let topic = Name::topic(&spec.config.topic)?;
            client.broker.ensure_topic(&client.principal, &client.vhost, &topic).await?;
        }
        let owner = Owner::new(&client.principal);
        let record = Record {
            id,
            version: 1,
            owner,
            created_ms: now_ms(),
            status,
            allowed_rate,
            previous: None,
            spec,
            format: FORMAT,
        };
        let mut view = self.view(&record, generated.as_ref());
        warnings.log(self.context.http.state());
        for warning in warnings.as_slice() {
            match &mut view["warnings"] {
                Value::Array(list) => list.push(json!(warning)),
                missing => *missing = json!([warning]),
            }
        }
        let mut response = json_response(StatusCode::CREATED, &view);
        if let Ok(location) = HeaderValue::try_from(format!("/v1/subscriptions/{}", record.id)) {
            response.headers_mut().insert(header::LOCATION, location);
        }
        self.webhooks.apply(Change::Create(record, client.principal.clone())).await?;
        Ok(response)
    }

    async fn patch(&self, client: &Client, record: &Record, patch: Value) -> Result<Value, Problem> {
        let mut json = serde_json::to_value(&record.spec).unwrap_or_default();
        // Credential types have different members, so a new type replaces the whole credential.
        if patch.pointer("/sinkcredential/credentialtype").is_some() {
            json["sinkcredential"] = Value::Null;
        }
        merge::patch(&mut json, patch);
        self.replace(client, record, json).await
    }

    async fn replace(&self, client: &Client, record: &Record, json: Value) -> Result<Value, Problem> {
        let old = &record.spec;
        let new = self.read_spec(json, Some(old))?;
        for (pointer, is_changed) in [
            ("/config", new.config != old.config),
            ("/ordered", new.ordered != old.ordered),
            ("/deadLetterTopic", new.dead_letter_topic != old.dead_letter_topic),
        ] {
            if is_changed {
                return Err(Problem::at(
                    Location::Pointer(pointer.to_owned()),
                    "cannot be changed; create a new subscription",
                ));
            }
        }
        new.check_permissions(&client.principal, &client.vhost)?;
        let needs_handshake = new.sink != old.sink || new.rate != old.rate || new.handshake != old.handshake;
        let mut updated = record.with_spec(new, self.context.http.broker_now_ms());
        updated.owner.renew(&client.principal);
        if needs_handshake {
            let (status, rate) = self.webhooks.dispatcher().handshake(&record.id, &updated.spec).await?;
            updated.allowed_rate = rate;
            if matches!(status, Status::Pending { .. }) || matches!(record.status, Status::Pending { .. }) {
                updated.status = status;
            }
        }
        self.update(updated).await
    }

    async fn pause(&self, record: &Record) -> Result<Value, Problem> {
        require_consent(record)?;
        // Enabling a disabled subscription requires a new handshake, which pausing it first would bypass.
        if let Status::Disabled { .. } = record.status {
            return Err(Problem::new(409, "disabled", "the subscription is already disabled"));
        }
        self.update(record.with_status(Status::Paused)).await
    }

    async fn enable(&self, client: &Client, record: &Record) -> Result<Value, Problem> {
        let mut updated = record.with_status(Status::Active);
        updated.owner.enable(&client.principal);
        if !self.webhooks.is_authorized(&updated) {
            let detail = if updated.owner.is_inherited(&self.context.http) {
                "the subscription's owner was deleted, and only the new owner of that name can enable it"
            } else {
                "the subscription's owner lacks permission for its topics"
            };
            return Err(Problem::new(403, "forbidden", detail));
        }
        if matches!(record.status, Status::Disabled { .. } | Status::Pending { .. }) {
            (updated.status, updated.allowed_rate) =
                self.webhooks.dispatcher().handshake(&record.id, &record.spec).await?;
        }
        self.update(updated).await
    }

    async fn consent(&self, id: &str, token: &str, headers: &HeaderMap) -> Result<Response, Problem> {
        let record = self.webhooks.get(id)?;
        if !matches!(&record.status, Status::Pending { token: expected } if expected == token) {
            return Err(not_found());
        }
        let granted =
            handshake::allowed_rate(headers).map_err(|detail| Problem::new(400, "bad_request", detail))?;
        let allowed_rate = granted.unwrap_or(record.spec.rate);
        self.update(Record { allowed_rate, ..record.with_status(Status::Active) }).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    async fn test(&self, record: &Record) -> Result<Value, Problem> {
        require_consent(record)?;
        self.webhooks.dispatcher().send_test(record).await
    }

    async fn replay(&self, record: &Record, query: &Query) -> Result<Response, Problem> {
        let Some(from) = query.get("from") else {
            return Err(Problem::at(
                Location::Query("from"),
                &format!("is required: expected {START_POSITIONS}"),
            ));
        };
        let from = parse_start(from).ok_or_else(|| query.invalid("from", START_POSITIONS))?;
        self.webhooks.replay(record, from).await?;
        Ok(StatusCode::ACCEPTED.into_response())
    }

    async fn list_dead_letters(
        &self,
        client: &Client,
        record: &Record,
        query: &Query,
    ) -> Result<Response, Problem> {
        let page = HistoryRequest::read(&record.group_name()?, query)?.query;
        let codec = self.context.codec.with_accept(record.spec.accept()?);
        // The owner of a pattern may have lost access to some of its topics.
        let is_visible = |event: &FeedEvent| {
            !record.spec.config.is_pattern()
                || client.principal.has_tag("administrator")
                || may_read(&client.principal, &client.vhost, &record.spec.config.topic, &event.envelope)
        };
        let dead_letters = self.webhooks.dead_letters(record)?;
        let page =
            super::dead_letters::read(&dead_letters, &record.id, (page.from, page.max), &codec, is_visible)
                .await?;
        let body =
            serde_json::to_vec(&page).map_err(|error| Problem::new(500, "internal", error.to_string()))?;
        Ok(typed_response("application/json", body))
    }

    /// Stores a new version and returns its API representation.
    async fn update(&self, record: Record) -> Result<Value, Problem> {
        self.webhooks.apply(Change::Update(record.clone())).await?;
        Ok(self.view(&record, None))
    }
}

/// Checks that a client may create a subscription, and warns if its permissions could make it skip events.
fn check_creator(client: &Client, spec: &Spec) -> Result<Warnings, Problem> {
    // Public topics do not count, or any visitor could use up the limit on webhooks.
    let user = client.principal.own_rights();
    let may_skip_topics = spec.may_skip_topics(user, &client.vhost);
    let remedy = r"use a read permission that covers the whole pattern, such as '^rooms\..*$' or the scope read:topic:rooms.* for rooms.*";
    if let Err(error) = spec.check_permissions(user, &client.vhost) {
        let mut problem = Problem::from(error);
        if may_skip_topics && spec.dead_letter_topic.is_some() {
            problem.detail = format!("{}; with a deadLetterTopic, {remedy}", problem.detail);
        }
        return Err(problem);
    }
    let mut warnings = Warnings::default();
    if may_skip_topics {
        warnings.push(format_args!(
            "this webhook skips any topic of '{}' that its owner may not read; to receive them all, {remedy}",
            spec.config.topic
        ));
    }
    Ok(warnings)
}

/// Keeps a login from the subscriptions that its owner has created with more rights.
fn check_partial_rights(client: &Client, record: &Record) -> Result<(), Problem> {
    if client.principal.has_partial_rights() {
        record.spec.check_permissions(&client.principal, &client.vhost)?;
    }
    Ok(())
}

fn require_consent(record: &Record) -> Result<(), Problem> {
    match record.status {
        Status::Pending { .. } => Err(Problem::new(409, "pending", "the receiver has not consented yet")),
        _ => Ok(()),
    }
}
