//! The stored form of a webhook subscription. Field names are part of the storage format.

use framegate_adaptor_api::state::Owner;
use framegate_adaptor_api::store;
use framegate_adaptor_api::webhook::Secret;
use framegate_broker::internal::DeadLetterStore;
use framegate_broker::{BrokerError, Distribution, GroupSpec, GroupStart, Name, Retry};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use super::spec::{ClientErrors, Credential, Spec};
use crate::event::format_time;
use crate::limits::{WEBHOOK_ID_BYTES_MAX, WEBHOOK_ROTATION};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub(crate) enum Status {
    /// Waiting for the receiver to consent at the callback URL.
    Pending {
        /// The secret part of the callback URL.
        token: String,
    },
    Active,
    /// Paused by the owner. Events accumulate.
    Paused,
    /// Disabled by the server. Events become dead letters.
    Disabled {
        /// `gone` or `failing`.
        reason: String,
        at_ms: u64,
    },
    /// Deletion has begun, and is completed at startup if it was interrupted.
    Deleting,
}

impl Status {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Pending { .. } => "pending",
            Self::Active => "active",
            Self::Paused => "paused",
            Self::Disabled { .. } => "disabled",
            Self::Deleting => "deleting",
        }
    }
}

const GROUP_PREFIX: &str = "webhook-";

/// The ids that a caller may choose. They become part of the names of topics, in which a dot would start a new word.
pub(crate) const ID_PATTERN: &str = "^[A-Za-z0-9_-]+$";

pub(super) fn is_valid_id(id: &str) -> bool {
    (1..=WEBHOOK_ID_BYTES_MAX).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

/// Returns the key of a new record.
pub(super) fn new_key(chosen_id: Option<&str>) -> String {
    let uuid = Uuid::now_v7();
    chosen_id.map_or_else(|| uuid.to_string(), |id| format!("{uuid}-{id}"))
}

/// Returns the id by which users know the subscription with this key.
pub(super) fn id_of(key: &str) -> &str {
    key.get(Hyphenated::LENGTH + 1..).unwrap_or(key)
}

/// Returns the id of the subscription that a consumer group belongs to.
pub(crate) fn webhook_of_group(group: &str) -> Option<&str> {
    let key = group.strip_prefix(GROUP_PREFIX)?;
    let (uuid, rest) = key.split_at_checked(Hyphenated::LENGTH)?;
    let is_key = Uuid::try_parse(uuid).is_ok_and(|uuid| uuid.get_version_num() == 7)
        && (rest.is_empty() || rest.strip_prefix('-').is_some_and(is_valid_id));
    is_key.then(|| id_of(key))
}

/// A rotated secret that still signs requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreviousSecret {
    secret: String,
    /// The expiry, in broker time.
    until_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// A version 7 UUID, followed by a hyphen and the id if the caller chose one. A subscription therefore shares no
    /// group with a deleted one of the same id, and keys sort by age.
    #[serde(rename = "id")]
    pub(crate) key: String,
    /// Incremented by every change, to detect concurrent updates.
    pub(crate) version: u64,
    #[serde(flatten, serialize_with = "Owner::serialize_as_owner")]
    pub(crate) owner: Owner,
    pub(crate) created_ms: u64,
    pub(crate) status: Status,
    /// Requests per minute that the receiver granted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) allowed_rate: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) previous: Option<Box<PreviousSecret>>,
    pub(crate) spec: Spec,
    /// [`FORMAT`], or 0 if a release up to 0.1.4 wrote the record. Those releases ignore this field.
    #[serde(default)]
    pub(crate) format: u32,
}

/// From format 1 on, `retry.clientErrors` is `reject` only if the owner chose that.
pub(crate) const FORMAT: u32 = 1;

/// The queue in which version 0.1.0 stored subscriptions.
pub(crate) const LEGACY_QUEUE: &str = "framegate.webhooks";

impl store::Record for Record {
    const NAMESPACE: &'static str = crate::adaptor::NAME;
    const PREFIX: &'static str = "webhook/";
    const LEGACY_QUEUE: Option<&'static str> = Some(LEGACY_QUEUE);

    fn key(&self) -> String {
        self.key.clone()
    }
}

impl Record {
    pub(crate) fn id(&self) -> &str {
        id_of(&self.key)
    }

    /// Tells this version from all others, and from those of a deleted subscription with the same id.
    pub(crate) fn etag(&self) -> String {
        format!("\"{}.{}\"", self.key, self.version)
    }

    /// Converts a stored record to the current format. Format 0 does not tell a choice from its default, `reject`.
    pub(crate) fn upgraded(mut self) -> Self {
        if self.format == 0 {
            self.spec.retry.client_errors = ClientErrors::Retry;
        }
        Self { format: FORMAT, ..self }
    }

    /// Returns the next version with a new status.
    pub(crate) fn with_status(&self, status: Status) -> Self {
        Self { status, version: self.version + 1, ..self.clone() }
    }

    /// Returns the next version with a new spec. A replaced secret stays valid for the rotation period.
    pub(crate) fn with_spec(&self, mut spec: Spec, now_ms: u64) -> Self {
        let old = self.spec.secret.clone();
        if spec.secret.is_none() {
            spec.secret.clone_from(&old);
        }
        let until_ms = now_ms.saturating_add(WEBHOOK_ROTATION.as_millis() as u64);
        let replaced = old.filter(|old| spec.secret.as_ref() != Some(old));
        let previous = replaced
            .map(|secret| Box::new(PreviousSecret { secret, until_ms }))
            .or_else(|| self.previous.clone());
        Self { spec, previous, version: self.version + 1, ..self.clone() }
    }

    /// Returns the secrets that are valid at broker time `now_ms`, newest first.
    pub(crate) fn secrets(&self, now_ms: u64) -> Vec<Secret> {
        let previous = self.previous.iter().filter(|p| p.until_ms > now_ms).map(|p| &p.secret);
        self.spec.secret.iter().chain(previous).filter_map(|text| Secret::parse(text).ok()).collect()
    }

    /// Returns the lower of the requested and the granted rate, in requests per minute.
    pub(crate) fn rate(&self) -> Option<u32> {
        [self.spec.rate, self.allowed_rate].into_iter().flatten().min()
    }

    /// Returns the topic or pattern that the worker consumes.
    pub(crate) fn topic(&self) -> Result<Name, BrokerError> {
        Name::declared(&self.spec.config.topic)
    }

    pub(crate) fn group_name(&self) -> Result<Name, BrokerError> {
        Name::declared(&format!("{GROUP_PREFIX}{}", self.key))
    }

    /// Returns the consumer group that tracks the deliveries of resent dead letters.
    pub(crate) fn resent_group(&self) -> Result<GroupSpec, BrokerError> {
        let group = self.group(GroupStart::Earliest)?;
        Ok(GroupSpec { topic: DeadLetterStore::of(&group.name)?.resent, dead_letter_topic: None, ..group })
    }

    /// Returns the consumer group that tracks deliveries.
    pub(crate) fn group(&self, start: GroupStart) -> Result<GroupSpec, BrokerError> {
        let dead_letter_topic = self.spec.dead_letter_topic.as_deref().map(Name::topic).transpose()?;
        let topic = self.topic()?;
        Ok(GroupSpec {
            start,
            // The group only counts attempts. The worker enforces the limit.
            retry: Retry { attempts_max: 0, base_ms: 1000, max_ms: 16_000, jitter_percent: 20 },
            dead_letter_topic,
            distribution: if self.spec.ordered { Distribution::Ordered } else { Distribution::LoadBalance },
            ..GroupSpec::new(topic, self.group_name()?)
        })
    }

    /// Returns the API representation, which contains no secret except `revealed`.
    pub(crate) fn view(&self, now_ms: u64, revealed: Option<&Secret>) -> Value {
        let mut view = serde_json::to_value(&self.spec).unwrap_or_default();
        let Some(members) = view.as_object_mut() else { return view };
        members.shift_remove("secret");
        if let Some(credential) = &self.spec.credential {
            let name = match credential {
                Credential::Plain { .. } => "PLAIN",
                Credential::AccessToken { .. } => "ACCESSTOKEN",
            };
            members.insert("sinkcredential".to_owned(), json!({"credentialtype": name}));
        }
        let secrets = self.secrets(now_ms);
        let mut object = serde_json::Map::new();
        object.insert("id".to_owned(), self.id().into());
        object.insert("status".to_owned(), self.status.name().into());
        if let Status::Disabled { reason, at_ms } = &self.status {
            object.insert("reason".to_owned(), reason.as_str().into());
            object.insert("disabledAt".to_owned(), format_time(*at_ms).into());
        }
        object.insert("owner".to_owned(), self.owner.name().into());
        object.insert("created".to_owned(), format_time(self.created_ms).into());
        if let Some(rate) = self.allowed_rate {
            object.insert("allowedRate".to_owned(), rate.into());
        }
        object.insert("secrets".to_owned(), secrets.len().into());
        if let Some(public) = secrets.first().and_then(Secret::public_text) {
            object.insert("publicKey".to_owned(), public.into());
        }
        object.append(members);
        if let Some(secret) = revealed {
            object.insert("secret".to_owned(), secret.text().into());
        }
        Value::Object(object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::WebhookSettings;

    const OLD: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    fn record() -> Record {
        let spec = json!({"config": {"topic": "t"}, "sink": "https://a.example/", "secret": OLD,
            "sinkcredential": {"credentialtype": "ACCESSTOKEN", "accesstoken": "hidden"}});
        Record {
            key: "7".to_owned(),
            version: 1,
            owner: Owner::named("ann", Some(7)),
            created_ms: 0,
            status: Status::Active,
            allowed_rate: Some(30),
            previous: None,
            spec: Spec::read(spec, &WebhookSettings::default()).unwrap(),
            format: FORMAT,
        }
    }

    #[test]
    fn round_trips_and_hides_secrets_from_the_view() {
        let record = record();
        let text = serde_json::to_string(&record).unwrap();
        assert_eq!(serde_json::from_str::<Record>(&text).unwrap(), record);
        let view = record.view(0, None).to_string();
        assert!(!view.contains("hidden") && !view.contains("whsec_"), "{view}");
        assert_eq!(record.view(0, None)["secrets"], 1);
        assert_eq!(record.view(0, Secret::parse(OLD).ok().as_ref())["secret"], OLD);
        assert_eq!(record.rate(), Some(30));
    }

    #[test]
    fn only_a_record_of_format_1_keeps_rejecting_client_errors() {
        let text = include_str!("../../../../tests/compat/formats/webhook.json");
        let mut stored: Value = serde_json::from_str(text).unwrap();
        let load = |stored: &Value| serde_json::from_value::<Record>(stored.clone()).unwrap().upgraded();
        assert_eq!(load(&stored).spec.retry.client_errors, ClientErrors::Reject);
        assert_eq!(serde_json::to_value(load(&stored)).unwrap(), stored);
        stored.as_object_mut().unwrap().shift_remove("format");
        assert_eq!(load(&stored).spec.retry.client_errors, ClientErrors::Retry);
    }

    #[test]
    fn stored_record_keeps_its_chosen_id_and_attempt_topic() {
        let text = include_str!("../../../../tests/compat/formats/webhook-with-id.json");
        let record: Record = serde_json::from_str(text).unwrap();
        assert_eq!((record.id(), record.spec.attempt_topic.as_deref()), ("acme-orders", Some("attempts")));
        assert_eq!(webhook_of_group(&record.group_name().unwrap()), Some("acme-orders"));
        assert_eq!(json!(record), serde_json::from_str::<Value>(text).unwrap());
        for group in ["webhook-acme", "webhook-", &format!("webhook-{}-a", Uuid::new_v4())] {
            assert_eq!(webhook_of_group(group), None, "{group}");
        }
    }

    #[test]
    fn rotated_secret_signs_for_one_more_day() {
        let first = record();
        let new = Secret::generate().unwrap();
        let spec = Spec { secret: Some(new.text()), ..first.spec.clone() };
        let second = first.with_spec(spec, 1000);
        assert_eq!(second.version, 2);
        let day = WEBHOOK_ROTATION.as_millis() as u64;
        assert_eq!(second.secrets(1000), [new.clone(), Secret::parse(OLD).unwrap()]);
        assert_eq!(second.secrets(1000 + day), [new]);
        // An update without a secret keeps the current ones.
        let third = second.with_spec(Spec { secret: None, ..second.spec.clone() }, 2000);
        assert_eq!(third.secrets(2000), second.secrets(2000));
    }
}
