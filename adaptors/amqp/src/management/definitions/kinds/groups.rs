//! Consumer groups, without their positions: a new one starts at the next event. Private groups belong to a webhook
//! or a subscriber, and are not definitions.

use framegate_adaptor_api::internal::GROUP_LEASE_MS;
use framegate_broker::external::patterns_overlap;
use framegate_broker::internal::{DeadLetterStore, RetryChange, RetrySettings, is_private_group};
use framegate_broker::limits::GROUPS_MAX;
use framegate_broker::{
    BACKLOG_TOPIC_PREFIX, BrokerError, Define, Distribution, GroupInfo, GroupSpec, KeySource, Name, Request,
    Retry,
};
use framegate_management::Error;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Kind, Scope};
use crate::management::definitions::{BATCH_SIZE, read_entry, unrestricted};

const DEFAULT_KEY: &str = "attribute:partitionkey";

/// The defaults are those of a group that a client creates by joining it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Group {
    topic: String,
    name: String,
    distribution: String,
    /// Where a sticky group finds its key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// Without one, the first member sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<String>,
    max_attempts: Option<u32>,
    schedule_ms: Option<Vec<u64>>,
    /// Whether a member may ask for other retry settings, which are then ignored.
    overrides_members: bool,
    /// The retries of a group that a protocol has declared with its own.
    #[serde(with = "Backoff", skip_serializing_if = "is_default_backoff")]
    backoff: Retry,
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    lease_ms: Option<u64>,
    #[serde(skip)]
    exists: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Retry", deny_unknown_fields)]
struct Backoff {
    attempts_max: u32,
    base_ms: u64,
    max_ms: u64,
    jitter_percent: u8,
}

fn is_default_backoff(backoff: &Retry) -> bool {
    *backoff == Retry { attempts_max: 0, ..Retry::default() }
}

impl Default for Group {
    fn default() -> Self {
        Self {
            topic: String::new(),
            name: String::new(),
            distribution: Distribution::LoadBalance.as_str().to_owned(),
            key: None,
            filter: None,
            max_attempts: None,
            schedule_ms: None,
            overrides_members: false,
            backoff: Retry { attempts_max: 0, ..Retry::default() },
            dead_letter_topic: None,
            ttl_ms: None,
            lease_ms: Some(GROUP_LEASE_MS),
            exists: false,
        }
    }
}

fn is_reserved(topic: &str, name: &str) -> bool {
    is_private_group(name) || DeadLetterStore::contains(topic) || topic.starts_with(BACKLOG_TOPIC_PREFIX)
}

impl Group {
    fn new(GroupInfo { spec, filter, .. }: GroupInfo) -> Self {
        let key = match &spec.distribution {
            Distribution::Sticky(KeySource::RoutingKey) => Some("routing_key".to_owned()),
            Distribution::Sticky(KeySource::Attribute(name)) => Some(format!("attribute:{name}")),
            Distribution::Sticky(KeySource::Header(name)) => Some(format!("header:{name}")),
            _ => None,
        };
        Self {
            topic: spec.topic.to_string(),
            name: spec.name.to_string(),
            distribution: spec.distribution.as_str().to_owned(),
            key,
            filter,
            max_attempts: spec.retry_settings.attempts_max,
            schedule_ms: spec.retry_settings.schedule_ms,
            overrides_members: spec.retry_settings.is_changed,
            backoff: spec.retry,
            dead_letter_topic: spec.dead_letter_topic.as_deref().map(str::to_owned),
            ttl_ms: spec.ttl_ms,
            lease_ms: spec.lease_ms,
            exists: true,
        }
    }

    fn spec(&self) -> Result<GroupSpec, BrokerError> {
        let invalid = |what, value: &str, reason| BrokerError::Invalid {
            what,
            value: value.chars().take(80).collect(),
            reason,
        };
        let distribution = match (self.distribution.as_str(), self.key.as_deref()) {
            ("sticky", Some(key)) => Distribution::Sticky(match key.split_once(':') {
                Some(("attribute", name)) => KeySource::Attribute(Name::declared(name)?),
                Some(("header", name)) => KeySource::Header(Name::declared(name)?),
                None if key == "routing_key" => KeySource::RoutingKey,
                _ => return Err(invalid("key", key, "must be routing_key, attribute:NAME or header:NAME")),
            }),
            (_, Some(key)) => return Err(invalid("key", key, "requires the distribution sticky")),
            ("balanced", _) => Distribution::LoadBalance,
            ("filtered", _) => Distribution::Filtered,
            ("ordered", _) => Distribution::Ordered,
            (other, _) => {
                return Err(invalid("distribution", other, "must be balanced, sticky, ordered or filtered"));
            }
        };
        let takes_filter = matches!(distribution, Distribution::Filtered | Distribution::Ordered);
        if let Some(filter) = self.filter.as_deref().filter(|filter| !takes_filter || filter.is_empty()) {
            return Err(invalid(
                "filter",
                filter,
                "must not be empty, and requires a filtered or ordered group",
            ));
        }
        if let Some(dead) = self.dead_letter_topic.as_ref().filter(|dead| patterns_overlap(&self.topic, dead))
        {
            return Err(invalid("dead_letter_topic", dead, "must differ from the group's topics"));
        }
        let settings = RetrySettings::new(self.max_attempts.map(u64::from), self.schedule_ms.clone())?;
        let spec = GroupSpec {
            distribution,
            retry: self.backoff,
            retry_settings: RetrySettings { is_changed: self.overrides_members, ..settings },
            dead_letter_topic: self.dead_letter_topic.as_deref().map(Name::topic).transpose()?,
            ttl_ms: self.ttl_ms,
            lease_ms: self.lease_ms,
            ..GroupSpec::new(Name::topic_or_pattern(&self.topic)?, Name::declared(&self.name)?)
        };
        let has_own_retries =
            spec.dead_letter_topic.is_some() || !is_default_backoff(&Retry { attempts_max: 0, ..spec.retry });
        if has_own_retries && !spec.retry_settings.is_empty() {
            let reason = "cannot combine max_attempts or schedule_ms with backoff or dead_letter_topic";
            return Err(invalid("group", &self.name, reason));
        }
        spec.check().map(|()| spec)
    }

    async fn put(&self, scope: Scope<'_>) -> Result<(), Error> {
        let spec = self.spec()?;
        let topic = spec.topic.clone();
        let group = spec.name.clone();
        if self.exists {
            let change = RetryChange {
                attempts_max: Some(self.max_attempts),
                schedule_ms: Some(self.schedule_ms.clone()),
            };
            return scope.call(Request::Define(Define::GroupRetry { topic, group, change })).await.map(drop);
        }
        scope.call(Request::Define(Define::Group(spec))).await?;
        if let Some(filter) = self.filter.clone() {
            scope.call(Request::Define(Define::GroupFilter { topic, group, filter })).await?;
        }
        Ok(())
    }
}

impl Kind for Group {
    const SECTION: &'static str = "framegate_groups";
    const NOUN: &'static str = "group";
    const FIXED: &'static [&'static str] =
        &["distribution", "key", "filter", "backoff", "dead_letter_topic", "ttl_ms", "lease_ms"];
    const MAX: usize = GROUPS_MAX;

    fn from_json(entry: &Value) -> Result<Self, String> {
        read_entry(entry)
    }

    fn to_json(&self, _: bool) -> Value {
        json!(self)
    }

    fn name(&self) -> String {
        format!("{} of {}", self.name, self.topic)
    }

    async fn list(scope: Scope<'_>) -> Result<Vec<Self>, Error> {
        let mut groups =
            scope.shard.broker().admin().queries(&unrestricted(), scope.vhost).groups(None).await?;
        groups.retain(|group| !is_reserved(&group.spec.topic, &group.spec.name));
        Ok(groups.into_iter().map(Self::new).collect())
    }

    fn resolve(&mut self, current: Option<&Self>, _: Scope<'_>) -> Result<(), String> {
        if is_reserved(&self.topic, &self.name) {
            return Err("the name is reserved".to_owned());
        }
        if self.distribution == "sticky" {
            self.key.get_or_insert_with(|| DEFAULT_KEY.to_owned());
        }
        if let Some(current) = current {
            self.exists = true;
            self.overrides_members |= current.overrides_members;
            if self.filter.is_none() && self.distribution == current.distribution {
                self.filter.clone_from(&current.filter);
            }
        }
        self.spec().map(drop).map_err(|error| error.to_string())
    }

    async fn put_all(changed: Vec<Self>, scope: Scope<'_>) -> Result<(), Error> {
        for batch in changed.chunks(BATCH_SIZE) {
            try_join_all(batch.iter().map(|group| group.put(scope))).await?;
        }
        Ok(())
    }
}
