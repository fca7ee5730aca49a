//! Plans the topics of the section `framegate_topics`, and the retention of topics and streams that exist.

use framegate_broker::internal::DeadLetterStore;
use framegate_broker::{BACKLOG_TOPIC_PREFIX, Define, Name, TopicSpec};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Declared, Planner};
use crate::management::definitions::findings::differences;
use crate::management::definitions::read_entry;
use crate::management::fields::Fields;

/// An export of 0.1.4 has every topic as a stream, and marks the limits that the topic did not declare.
const DEFAULT_AGE: &str = "framegate_default_age";
const DEFAULT_BYTES: &str = "framegate_default_bytes";

/// An absent limit is that of a policy, or the server's default.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    age_ms_max: Option<u64>,
    bytes_max: Option<u64>,
}

pub(in crate::management::definitions) fn topic_entry(spec: &TopicSpec) -> Value {
    json!(Entry { name: spec.name.to_string(), age_ms_max: spec.age_ms_max, bytes_max: spec.bytes_max })
}

/// Removes the limits that the entry of a stream marks as defaults.
pub(super) fn without_defaults(mut spec: TopicSpec, entry: Fields<'_>) -> Result<TopicSpec, String> {
    for (mark, limit) in [(DEFAULT_AGE, &mut spec.age_ms_max), (DEFAULT_BYTES, &mut spec.bytes_max)] {
        if entry.flag(mark)? == Some(true) {
            *limit = None;
        }
    }
    Ok(spec)
}

impl Planner<'_> {
    pub(super) fn add_topic(&mut self, entry: Fields<'_>) -> Result<(), String> {
        let Entry { name, age_ms_max, bytes_max } = read_entry(entry.0)?;
        let name = Name::topic(&name).map_err(|error| error.to_string())?;
        if name.starts_with(BACKLOG_TOPIC_PREFIX) || DeadLetterStore::contains(&name) {
            return Err("the name is reserved".to_owned());
        }
        if let Some(limit) = age_ms_max.max(bytes_max).filter(|limit| *limit > TopicSpec::UNLIMITED) {
            return Err(format!("invalid limit {limit}: expected at most {}", TopicSpec::UNLIMITED));
        }
        let spec = TopicSpec { name: name.clone(), age_ms_max, bytes_max };
        if self.topics.contains_key(&name) {
            return self.update_retention(spec);
        }
        // The broker creates no topic with both limits beside a queue of its name.
        let has_queue = matches!(self.queues.get(&name), Some(Declared::Queue(_)));
        let unlimited = TopicSpec { name: name.clone(), age_ms_max: None, bytes_max: None };
        self.plan.objects.push(Define::Topic(if has_queue { unlimited } else { spec.clone() }));
        self.plan.retentions.extend(has_queue.then(|| spec.clone()));
        self.record("topic", &name, None);
        self.defined_topics.insert(name.clone());
        self.topics.insert(name, spec);
        Ok(())
    }

    /// Like [`Self::update_retention`], for an entry whose age is rounded up to seconds.
    pub(super) fn update_stream(&mut self, mut spec: TopicSpec) -> Result<(), String> {
        let current = self.topics.get(&spec.name).and_then(|current| current.age_ms_max);
        if current.map(|ms| ms.div_ceil(1000)) == spec.age_ms_max.map(|ms| ms.div_ceil(1000)) {
            spec.age_ms_max = current;
        }
        self.update_retention(spec)
    }

    fn update_retention(&mut self, spec: TopicSpec) -> Result<(), String> {
        let is_repeated = !self.defined_topics.insert(spec.name.clone());
        let Some(current) = self.topics.get(&spec.name).filter(|current| **current != spec) else {
            return Ok(());
        };
        if is_repeated {
            return Err("the file defines it twice".to_owned());
        }
        self.record("topic", &spec.name, Some(differences(&topic_entry(current), &topic_entry(&spec))));
        self.topics.insert(spec.name.clone(), spec.clone());
        self.plan.retentions.push(spec);
        Ok(())
    }
}
