//! Webhooks, which their protocol validates and stores. An export omits those whose receiver has not consented.

use std::sync::Arc;

use framegate_adaptor_api::internal::{DefinedWebhooks, WebhookDefinitions, WebhookEntry};
use framegate_management::Error;
use serde_json::{Value, json};

use super::{Kind, Scope};
use crate::management::definitions::{OMITTED, missing_secret, read_entry};

const HEADERS: &str = "/protocolsettings/headers";
const SECRETS: [&str; 3] = ["/secret", "/sinkcredential/secret", "/sinkcredential/accesstoken"];

pub(super) struct Webhook(WebhookEntry);

/// Returns the pointers of the members that may be secret. A header often carries an API key.
fn secrets(subscription: &Value) -> Vec<String> {
    let headers = subscription.pointer(HEADERS).and_then(Value::as_object).into_iter().flatten();
    let headers =
        headers.map(|(name, _)| format!("{HEADERS}/{}", name.replace('~', "~0").replace('/', "~1")));
    SECRETS.into_iter().map(str::to_owned).chain(headers).collect()
}

/// Hides the query of a receiver's URL, which often carries an access key.
fn concealed_sink(subscription: &Value) -> Option<Value> {
    let (address, _) = subscription["sink"].as_str()?.split_once('?')?;
    Some(format!("{address}?{OMITTED}").into())
}

fn service(scope: Scope<'_>) -> Result<Arc<dyn DefinedWebhooks>, String> {
    scope
        .shard
        .state()
        .get::<WebhookDefinitions>()
        .get()
        .ok_or_else(|| "no listener serves webhooks".to_owned())
}

impl Kind for Webhook {
    const SECTION: &'static str = "framegate_webhooks";
    const NOUN: &'static str = "webhook";
    const FIXED: &'static [&'static str] =
        &["owner", "owner_is_token", "config", "ordered", "deadLetterTopic"];

    fn from_json(entry: &Value) -> Result<Self, String> {
        read_entry(entry).map(Self)
    }

    fn to_json(&self, has_secrets: bool) -> Value {
        let mut entry = json!(self.0);
        if has_secrets {
            return entry;
        }
        if let Some(sink) = concealed_sink(&entry) {
            entry["sink"] = sink;
        }
        for pointer in secrets(&entry) {
            if let Some(secret) = entry.pointer_mut(&pointer) {
                *secret = OMITTED.into();
            }
        }
        entry
    }

    fn name(&self) -> String {
        self.0.id.clone()
    }

    fn is_exported(&self) -> bool {
        !self.0.is_pending
    }

    async fn list(scope: Scope<'_>) -> Result<Vec<Self>, Error> {
        let Ok(service) = service(scope) else { return Ok(Vec::new()) };
        Ok(service.list(scope.vhost).await.map_err(Error::unavailable)?.into_iter().map(Self).collect())
    }

    fn resolve(&mut self, current: Option<&Self>, scope: Scope<'_>) -> Result<(), String> {
        let entry = &mut self.0;
        let current = current.map(|current| &current.0);
        let stored = json!(current.map(|current| &current.subscription));
        // Nobody would learn a generated secret.
        let secret = entry.subscription.entry("secret").or_insert(Value::Null);
        if secret.is_null() {
            *secret = OMITTED.into();
        }
        let mut subscription = Value::from(std::mem::take(&mut entry.subscription));
        for pointer in secrets(&subscription) {
            if let Some(secret) = subscription.pointer_mut(&pointer).filter(|secret| **secret == OMITTED) {
                secret.clone_from(stored.pointer(&pointer).ok_or_else(|| missing_secret(&pointer[1..]))?);
            }
        }
        if let Some(sink) = concealed_sink(&subscription).filter(|sink| *sink == subscription["sink"]) {
            if concealed_sink(&stored) != Some(sink) {
                return Err(missing_secret("sink"));
            }
            subscription["sink"].clone_from(&stored["sink"]);
        }
        entry.subscription = subscription.as_object().cloned().unwrap_or_default();
        entry.is_disabled = current.is_some_and(|current| current.is_disabled);
        if entry.is_disabled && entry.paused == Some(false) {
            return Err(
                "it is disabled, or its owner is gone; enable it with `framegate webhooks enable`".to_owned()
            );
        }
        let paused = current.and_then(|current| current.paused);
        entry.paused = entry.paused.filter(|pauses| *pauses || paused.is_some()).or(paused);
        // The configuration may have come to forbid what a stored webhook has.
        if current.is_some_and(|current| current == entry) { Ok(()) } else { service(scope)?.check(entry) }
    }

    fn check_all(changed: &[Self], kept: &[&Self], scope: Scope<'_>) -> Result<(), String> {
        let total = changed.len() + kept.len();
        let max = service(scope)?.count_max();
        if total > max { Err(format!("{total} webhooks exceed the limit of {max}")) } else { Ok(()) }
    }

    async fn put_all(changed: Vec<Self>, scope: Scope<'_>) -> Result<(), Error> {
        let service = service(scope).map_err(Error::unavailable)?;
        for Self(entry) in changed {
            let id = entry.id.clone();
            service
                .put(scope.vhost, entry)
                .await
                .map_err(|error| Error::conflict(format!("webhook '{id}': {error}")))?;
        }
        Ok(())
    }
}
