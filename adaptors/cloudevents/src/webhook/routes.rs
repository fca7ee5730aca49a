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
use uuid::fmt::Hyphenated;

use super::handler::may_read;
use super::record::{FORMAT, Record, Status, id_of, is_valid_id, new_key};
use super::service::{Change, Webhooks, exists, not_found};
use super::spec::Spec;
use super::table::{Action, RESOURCES};
use super::vhosts::Vhosts;
use super::{handshake, merge};
use crate::event::{Location, format_time};
use crate::http::history::HistoryRequest;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::resource::Resource;
use crate::http::response::{json_response, typed_response, with_loss_notice};
use crate::http::{Context, access};
use crate::limits::{WEBHOOK_BYTES_MAX, WEBHOOK_ID_BYTES_MAX, WEBHOOK_PAGE_MAX};

/// Builds the routes, and starts the webhooks of the shard's vhosts.
pub(crate) fn router(context: Arc<Context>) -> Router {
    let vhosts = Vhosts::with_listener(&context);
    Router::new()
        .route("/v1/subscriptions", any(serve))
        .route("/v1/subscriptions/{*rest}", any(serve))
        .with_state((context, vhosts))
}

async fn serve(State((context, vhosts)): State<(Arc<Context>, Arc<Vhosts>)>, request: Request) -> Response {
    dispatch(context, &vhosts, request).await.unwrap_or_else(|problem| problem.response())
}

/// Logs a request in, and passes it to the webhooks of its vhost.
async fn dispatch(context: Arc<Context>, vhosts: &Vhosts, request: Request) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let Some((resource, params)) = Resource::find(RESOURCES, head.uri.path().trim_end_matches('/')) else {
        return Err(Problem::new(404, "not_found", format!("no route for {}", head.uri.path())));
    };
    if head.method == Method::OPTIONS {
        return Ok(resource.options(&head.headers));
    }
    let Some((action, route)) = resource.action(&head.method) else { return Ok(resource.not_allowed()) };
    let query = Query::parse(head.uri.query());
    let vhost = query.vhost()?.unwrap_or_else(|| context.http.vhost.clone());
    // The token in the callback URL authenticates the receiver.
    let mut client = None;
    if action != Action::Consent {
        let login =
            access::log_in(&context, &head.headers, &head.extensions, &query, query.get("vhost"), false)
                .await?;
        client.insert(Client { vhost: vhost.clone(), ..login }).check_vhost()?;
    }
    route.check_query(&query)?;
    let body = route.read_body(&context, &head.headers, body, WEBHOOK_BYTES_MAX).await?;
    let webhooks = vhosts.service(&vhost).ok_or_else(|| match client {
        Some(_) => Problem::new(404, "not_found", format!("vhost '{vhost}' not found")),
        // A request without a login must not learn which vhosts exist.
        None => not_found(),
    })?;
    webhooks.wait_until_loaded().await?;
    let listener = context.http.vhost.clone();
    let routes = Routes { context: Arc::clone(&webhooks.dispatcher().context), listener, webhooks };
    match (client, params.as_slice()) {
        (Some(client), _) => {
            let id = params.first().copied().unwrap_or_default();
            if !head.method.is_safe() {
                routes.check_version(&client, id, &head.headers)?;
            }
            routes.run(client, action, id, &query, &body).await
        }
        (None, [id, token]) => routes.consent(id, token, &head.headers).await,
        (None, _) => Err(not_found()),
    }
}

/// The routes of one vhost.
struct Routes {
    context: Arc<Context>,
    /// The vhost that a request to this listener need not name.
    listener: Name,
    webhooks: Arc<Webhooks>,
}

impl Routes {
    async fn run(
        &self,
        client: Client,
        action: Action,
        id: &str,
        query: &Query,
        body: &[u8],
    ) -> Result<Response, Problem> {
        let json = match action {
            Action::Create | Action::Replace | Action::Patch => {
                framegate_broker::json::parse(body).map_err(|error| {
                    Problem::new(400, "bad_request", format!("the body is not JSON: {error}"))
                })?
            }
            _ => Value::Null,
        };
        let record = || self.find(&client, id);
        // An owner who has lost a permission may only read and delete the subscription.
        if matches!(
            action,
            Action::Deliveries
                | Action::Test
                | Action::Pause
                | Action::Enable
                | Action::Replay
                | Action::Retry
                | Action::Resend
                | Action::ListDeadLetters
                | Action::ResendDeadLetters
        ) && !client.principal.has_tag("administrator")
        {
            record()?.spec.check_permissions(&client.principal, &client.vhost)?;
        }
        let body = match action {
            Action::List => self.list(&client, query)?,
            Action::Create => return self.create(&client, json).await,
            Action::Get => {
                let record = record()?;
                let view = json_response(StatusCode::OK, &self.view(&record, None));
                return Ok(([(header::ETAG, record.etag())], view).into_response());
            }
            Action::Replace => self.replace(&client, &*record()?, json).await?,
            Action::Patch => self.patch(&client, &*record()?, json).await?,
            Action::Delete => {
                self.webhooks.apply(Change::Delete(record()?.id().to_owned())).await?;
                return Ok(StatusCode::NO_CONTENT.into_response());
            }
            Action::Deliveries => json!({"deliveries": self.webhooks.history(record()?.id()).json()}),
            Action::Test => self.test(&*record()?).await?,
            Action::Pause => self.pause(&*record()?).await?,
            Action::Enable => self.enable(&client, &*record()?).await?,
            Action::Replay => {
                let is_lost = self.webhooks.replay(&*record()?, query).await?;
                return Ok(with_loss_notice(StatusCode::ACCEPTED.into_response(), is_lost));
            }
            Action::Retry => return Ok(accepted("retried", self.webhooks.retry_now(&*record()?).await?)),
            Action::Resend => {
                self.webhooks.resend_event(&*record()?, query).await?;
                return Ok(accepted("resent", 1));
            }
            Action::ListDeadLetters => return self.list_dead_letters(&client, &*record()?, query).await,
            Action::ResendDeadLetters => {
                return Ok(accepted("resent", self.webhooks.resend_dead_letters(&*record()?).await?));
            }
            Action::DiscardDeadLetters => {
                let record = record()?;
                let removed = self.webhooks.dead_letters(&record)?.discard().await?;
                let user = client.principal.name().as_str();
                tracing::info!(user, webhook = record.id(), removed, "dead letters discarded");
                json!({"removed": removed})
            }
            Action::Consent => return Err(not_found()),
        };
        Ok(json_response(StatusCode::OK, &body))
    }

    /// Refuses a change whose `If-Match` does not name the subscription's current version.
    fn check_version(&self, client: &Client, id: &str, headers: &HeaderMap) -> Result<(), Problem> {
        let Some(tags) = headers.get(header::IF_MATCH) else { return Ok(()) };
        let etag = self.find(client, id)?.etag();
        // A proxy that compresses a response makes its tag weak, so that form matches too.
        if tags == "*" || tags.to_str().is_ok_and(|tags| tags.contains(&etag)) {
            return Ok(());
        }
        Err(Problem::new(412, "precondition_failed", format!("webhook {id:?} has changed since it was read")))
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
                 POST to {} with a newer token, or create it with a long-lived token",
                self.path(&format!("{}/enable", record.id()))
            );
            view["warnings"] = json!([warning]);
        }
        let history = self.webhooks.history(record.id());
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
        let limit =
            query.number("limit", 1, WEBHOOK_PAGE_MAX.into())?.unwrap_or(WEBHOOK_PAGE_MAX.into()) as usize;
        let after = query.get("after");
        if after.is_some_and(|key| {
            key.get(..Hyphenated::LENGTH).is_none_or(|uuid| Uuid::try_parse(uuid).is_err())
        }) {
            return Err(query.invalid("after", "the member next of the previous page"));
        }
        let records = self.webhooks.list(|record| {
            topic.as_deref().is_none_or(|topic| record.spec.config.topic == topic)
                && after.is_none_or(|key| *record.key > *key)
                && record.owner.may_manage(&client.principal)
        });
        let mut records = records.iter().filter(|record| check_partial_rights(client, record).is_ok());
        let page: Vec<_> = records.by_ref().take(limit).collect();
        let mut body =
            json!({"subscriptions": Value::from_iter(page.iter().map(|record| self.view(record, None)))});
        if let Some(last) = page.last().filter(|_| records.next().is_some()) {
            body["next"] = last.key.as_str().into();
        }
        Ok(body)
    }

    fn path(&self, rest: &str) -> String {
        self.webhooks.dispatcher().path(rest, &self.listener)
    }

    async fn handshake(&self, id: &str, spec: &Spec) -> Result<(Status, Option<u32>), Problem> {
        self.webhooks.dispatcher().handshake(id, spec, &self.listener).await
    }

    /// Reads a definition. `old` is the one that it replaces.
    fn read_spec(&self, json: Value, old: Option<&Spec>) -> Result<Spec, Problem> {
        let spec = Spec::read(json, &self.context.settings.webhooks)?;
        spec.check_effect(old)?;
        Ok(spec)
    }

    async fn create(&self, client: &Client, mut json: Value) -> Result<Response, Problem> {
        let key = new_key(take_id(&mut json)?.as_deref());
        let mut spec = self.read_spec(json, None)?;
        let warnings = check_creator(client, &spec)?;
        if let Ok(existing) = self.webhooks.get(id_of(&key)) {
            return self.repeat_creation(client, &existing, spec);
        }
        let mut generated = None;
        if spec.secret.is_none() {
            let secret = Secret::generate()
                .ok_or_else(|| Problem::new(500, "internal", "failed to generate a secret"))?;
            spec.secret = Some(secret.text());
            generated = Some(secret);
        }
        let (status, allowed_rate) = self.handshake(id_of(&key), &spec).await?;
        if !spec.config.is_pattern() {
            let topic = Name::topic(&spec.config.topic)?;
            client.broker.ensure_topic(&client.principal, &client.vhost, &topic).await?;
        }
        let owner = Owner::new(&client.principal);
        let record = Record {
            key,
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
        if let Ok(location) = HeaderValue::try_from(self.path(record.id())) {
            response.headers_mut().insert(header::LOCATION, location);
        }
        let is_lost = self.webhooks.apply(Change::Create(record, client.principal.clone())).await?;
        Ok(with_loss_notice(response, is_lost))
    }

    /// Answers a creation whose id exists. A caller that has lost the first response needs the generated secret, but
    /// gets it only until the subscription changes.
    fn repeat_creation(&self, client: &Client, existing: &Record, spec: Spec) -> Result<Response, Problem> {
        let is_generated = spec.secret.is_none();
        let secret = spec.secret.clone().or_else(|| existing.spec.secret.clone());
        if !existing.owner.is(&client.principal) || existing.spec != (Spec { secret, ..spec }) {
            return Err(exists(existing.id()));
        }
        let secrets = existing.secrets(self.context.http.broker_now_ms());
        let revealed = secrets.first().filter(|_| is_generated && existing.version == 1);
        Ok(json_response(StatusCode::OK, &self.view(existing, revealed)))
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
            let (status, rate) = self.handshake(record.id(), &updated.spec).await?;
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
            (updated.status, updated.allowed_rate) = self.handshake(record.id(), &record.spec).await?;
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
            super::dead_letters::read(&dead_letters, record.id(), (page.from, page.max), &codec, is_visible)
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

fn accepted(member: &str, count: u64) -> Response {
    json_response(StatusCode::ACCEPTED, &json!({member: count}))
}

/// Removes the id that the caller has chosen from the definition of a new subscription.
fn take_id(json: &mut Value) -> Result<Option<String>, Problem> {
    match json.as_object_mut().and_then(|members| members.shift_remove("id")) {
        None => Ok(None),
        Some(Value::String(id)) if is_valid_id(&id) => Ok(Some(id)),
        Some(other) => {
            let detail = format!(
                "has invalid value {:.140}: expected 1 to {WEBHOOK_ID_BYTES_MAX} letters, digits, hyphens and underscores",
                other.to_string()
            );
            Err(Problem::at(Location::Pointer("/id".to_owned()), &detail))
        }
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
