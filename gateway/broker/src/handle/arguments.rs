//! Reads the declared arguments of streams.

use serde_json::{Map, Value};

use super::Admin;
use crate::shared::ObjectKind;
use crate::types::arguments::stream_arguments;
use crate::types::definition::TopicSpec;
use crate::types::name::Name;

impl Admin<'_> {
    /// Returns the queue arguments of a stream whose own retention is `spec`, as they were declared. It does
    /// not check permissions, and does not block.
    #[must_use]
    pub fn stream_arguments(self, vhost: &Name, spec: &TopicSpec) -> Map<String, Value> {
        let declared = self.broker.shared().arguments.get(vhost, ObjectKind::Topic, &spec.name);
        stream_arguments(spec, declared.as_deref())
    }
}
