//! The schemas in force. Only the shard changes them, and publishers read them without a lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;

use crate::access::Principal;
use crate::rate_limit::LogLimit;
use crate::shared_map::SharedMap;
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::schema::{Schema, SchemaCounters, Violation};

type SchemaSet = BTreeMap<Name, Schema>;

#[derive(Default)]
pub(crate) struct SchemaTable {
    /// Whether any vhost has a schema. Without one, a publish reads nothing else of this table.
    is_used: AtomicBool,
    vhosts: ArcSwap<SharedMap<Name, Arc<SchemaSet>>>,
    counters: SchemaCounters,
    log_limit: LogLimit,
    will_log_limit: LogLimit,
}

impl SchemaTable {
    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Returns the schemas of a vhost by name, or `None` if it has none.
    pub(crate) fn of(&self, vhost: &Name) -> Option<Arc<SchemaSet>> {
        self.vhosts.load().get(vhost).cloned()
    }

    pub(crate) fn edit(&self, vhost: &Name, edit: impl FnOnce(&mut SchemaSet)) {
        let mut set = self.of(vhost).unwrap_or_default();
        edit(Arc::make_mut(&mut set));
        let mut vhosts = Arc::unwrap_or_clone(self.vhosts.load_full());
        if set.is_empty() {
            vhosts.remove(vhost);
        } else {
            vhosts.insert(vhost.clone(), set);
        }
        self.is_used.store(!vhosts.is_empty(), Ordering::Release);
        self.vhosts.store(Arc::new(vhosts));
    }

    pub(crate) fn counters(&self) -> &SchemaCounters {
        &self.counters
    }

    pub(crate) fn log_dropped_will(&self, vhost: &Name, session: &str, error: &BrokerError) {
        if let Some(suppressed) = self.will_log_limit.acquire() {
            tracing::warn!(
                ?vhost,
                ?session,
                reason = ?error.to_string(),
                suppressed = (suppressed > 0).then_some(suppressed),
                "dropping a will that violates a schema"
            );
        }
    }

    /// Counts the outcome of a check and logs a violation. Fails if the schema is enforced and violated.
    pub(crate) fn enforce(
        &self,
        principal: &Principal,
        vhost: &Name,
        destination: &Name,
        schema: &Schema,
        outcome: Result<(), Violation>,
    ) -> Result<(), BrokerError> {
        schema.count(outcome.is_ok());
        self.counters.checked.fetch_add(1, Ordering::Relaxed);
        let Err(Violation { pointer, reason }) = outcome else { return Ok(()) };
        if let Some(suppressed) = self.log_limit.acquire() {
            tracing::warn!(
                ?vhost,
                schema = ?schema.name(),
                ?destination,
                user = ?principal.name(),
                ?pointer,
                ?reason,
                refused = schema.is_enforced(),
                suppressed = (suppressed > 0).then_some(suppressed),
                "a payload does not match its schema"
            );
        }
        if !schema.is_enforced() {
            self.counters.warned.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        self.counters.refused.fetch_add(1, Ordering::Relaxed);
        Err(BrokerError::SchemaViolation { schema: schema.name().clone(), pointer, reason })
    }
}
