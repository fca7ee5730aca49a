//! Exports and imports webhooks as definitions.
//!
//! An import makes no handshake: it is an administrator's, and must also work while a receiver is down.

use std::sync::Arc;

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::internal::{DefinedWebhooks, WebhookEntry};
use framegate_adaptor_api::state::Owner;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{Name, Principal};
use futures_util::future::BoxFuture;
use serde_json::{Map, Value, json};

use super::record::{FORMAT, Record, Status, is_valid_id, new_key};
use super::service::{Change, Webhooks};
use super::spec::Spec;
use super::vhosts::{Vhosts, has_subscriptions};
use crate::limits::WEBHOOK_ID_BYTES_MAX;

impl Vhosts {
    async fn loaded(&self, vhost: &Name) -> Result<Arc<Webhooks>, String> {
        let service = self.service(vhost).ok_or_else(|| format!("vhost '{vhost}' does not exist"))?;
        service.wait_until_loaded().await.map_err(|problem| problem.detail)?;
        Ok(service)
    }

    fn read_spec(&self, members: Map<String, Value>) -> Result<Spec, String> {
        Spec::read(members.into(), &self.default.settings.webhooks).map_err(|problem| problem.detail)
    }
}

impl DefinedWebhooks for Vhosts {
    fn count_max(&self) -> usize {
        self.default.settings.webhooks.subscriptions_max
    }

    fn list<'a>(&'a self, vhost: &'a Name) -> BoxFuture<'a, Result<Vec<WebhookEntry>, String>> {
        Box::pin(async move {
            if !has_subscriptions(&self.default.http.broker, vhost).await {
                return Ok(Vec::new());
            }
            let service = self.loaded(vhost).await?;
            let http = &service.dispatcher().context.http;
            Ok(service.list(|_| true).iter().map(|record| entry_of(record, http)).collect())
        })
    }

    fn check(&self, entry: &mut WebhookEntry) -> Result<(), String> {
        if !is_valid_id(&entry.id) {
            return Err(format!(
                "invalid id: expected up to {WEBHOOK_ID_BYTES_MAX} letters, digits, _ and -"
            ));
        }
        Name::declared(&entry.owner).map_err(|error| format!("invalid owner: {error}"))?;
        if entry.allowed_rate == Some(0) {
            return Err("invalid allowed_rate 0: expected at least 1".to_owned());
        }
        entry.subscription = members(&self.read_spec(std::mem::take(&mut entry.subscription))?);
        Ok(())
    }

    fn put<'a>(&'a self, vhost: &'a Name, entry: WebhookEntry) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let service = self.loaded(vhost).await?;
            let http = &service.dispatcher().context.http;
            let WebhookEntry {
                id,
                owner,
                owner_is_token,
                paused,
                allowed_rate,
                subscription,
                is_disabled,
                ..
            } = entry;
            let spec = self.read_spec(subscription)?;
            let status = paused.map(|paused| if paused { Status::Paused } else { Status::Active });
            let change = if let Ok(current) = service.get(&id) {
                let status = status.filter(|_| !is_disabled).unwrap_or_else(|| current.status.clone());
                Change::Update(Record {
                    status,
                    allowed_rate,
                    ..current.with_spec(spec, http.broker_now_ms())
                })
            } else {
                let record = Record {
                    key: new_key(Some(&id)),
                    version: 1,
                    owner: owner_named(&owner, owner_is_token, http),
                    created_ms: now_ms(),
                    status: status.unwrap_or(Status::Active),
                    allowed_rate,
                    previous: None,
                    spec,
                    format: FORMAT,
                };
                Change::Create(record, Principal::unrestricted(Name::from_static("definitions")))
            };
            service.apply(change).await.map(drop).map_err(|problem| problem.detail)
        })
    }
}

fn members(spec: &Spec) -> Map<String, Value> {
    json!(spec).as_object().cloned().unwrap_or_default()
}

/// A webhook whose owner was deleted counts as paused, so that a copy does not run for a later account of that name.
fn entry_of(record: &Record, http: &HttpContext) -> WebhookEntry {
    let is_disabled = !matches!(record.status, Status::Active | Status::Paused)
        || !record.owner.is_authorized(http, &|_| true);
    WebhookEntry {
        id: record.id().to_owned(),
        owner: record.owner.name().to_owned(),
        owner_is_token: record.owner.account().is_some_and(|account| account & Principal::TOKEN_ACCOUNT != 0),
        paused: (is_disabled || record.status == Status::Paused).then_some(true),
        allowed_rate: record.allowed_rate,
        subscription: members(&record.spec),
        is_pending: matches!(record.status, Status::Pending { .. }),
        is_disabled,
    }
}

/// Returns the current account of this name, whose id differs between servers.
fn owner_named(name: &str, is_token: bool, http: &HttpContext) -> Owner {
    let kind = if is_token { Principal::TOKEN_ACCOUNT } else { 0 };
    let logins = http.authenticator.principals(name, http.anonymous).unwrap_or_default();
    let login = logins.iter().find(|login| login.is_owner(name, Some(kind)));
    Owner::named(name, Some(login.map_or(kind, Principal::account)))
}
