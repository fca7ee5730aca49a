//! The in-memory table of registered agents and their heartbeats.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use framegate_broker::lock::LockExt as _;
use tokio::time::Instant;

use super::Agent;
use crate::jsonrpc::{Fault, FaultKind};
use crate::limits::{AGENTS_MAX, LEASE};

struct Entry {
    agent: Arc<Agent>,
    last_heartbeat: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct AgentRegistry(Mutex<BTreeMap<String, Entry>>);

impl AgentRegistry {
    pub(crate) fn get(&self, name: &str) -> Option<Arc<Agent>> {
        self.0.locked().get(name).map(|entry| Arc::clone(&entry.agent))
    }

    /// Returns the first agent whose card has the name `title`.
    pub(crate) fn find_by_title(&self, title: &str) -> Option<Arc<Agent>> {
        self.list().into_iter().find(|agent| agent.card()["name"] == title)
    }

    /// Returns all agents, sorted by name.
    pub(crate) fn list(&self) -> Vec<Arc<Agent>> {
        self.0.locked().values().map(|entry| Arc::clone(&entry.agent)).collect()
    }

    /// Adds a stored agent, regardless of the agent limit.
    pub(crate) fn restore(&self, agent: Agent) {
        self.0.locked().insert(agent.name.clone(), Entry { agent: Arc::new(agent), last_heartbeat: None });
    }

    /// Atomically replaces a registration with the result of `change`. `None` removes the agent.
    pub(crate) fn update(
        &self,
        name: &str,
        change: impl FnOnce(Option<&Agent>) -> Result<Option<Agent>, Fault>,
    ) -> Result<(), Fault> {
        let mut entries = self.0.locked();
        let existing = entries.get(name);
        let Some(agent) = change(existing.map(|entry| &*entry.agent))? else {
            entries.remove(name);
            return Ok(());
        };
        if existing.is_none() && entries.len() >= AGENTS_MAX {
            return Err(Fault::new(FaultKind::Limit, format!("The limit of {AGENTS_MAX} agents is reached")));
        }
        let last_heartbeat = existing.and_then(|entry| entry.last_heartbeat);
        entries.insert(name.to_owned(), Entry { agent: Arc::new(agent), last_heartbeat });
        Ok(())
    }

    /// Replaces `refused` with `previous`, unless the agent has changed again.
    pub(crate) fn revert(&self, refused: &Arc<Agent>, previous: Option<Arc<Agent>>) {
        let mut entries = self.0.locked();
        let entry = entries.get_mut(&refused.name).filter(|entry| Arc::ptr_eq(&entry.agent, refused));
        match (entry, previous) {
            (Some(entry), Some(previous)) => entry.agent = previous,
            (Some(_), None) => drop(entries.remove(&refused.name)),
            (None, _) => {}
        }
    }

    pub(crate) fn heartbeat(&self, name: &str) {
        if let Some(entry) = self.0.locked().get_mut(name) {
            entry.last_heartbeat = Some(Instant::now());
        }
    }

    /// Returns whether the agent has sent a heartbeat within the last `LEASE`.
    pub(crate) fn has_recent_heartbeat(&self, name: &str) -> bool {
        self.0
            .locked()
            .get(name)
            .and_then(|entry| entry.last_heartbeat)
            .is_some_and(|time| time.elapsed() < LEASE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn heartbeat_expires_on_the_monotonic_clock() {
        let registry = AgentRegistry::default();
        registry.restore(Agent::builtin("a", &serde_json::json!({})));
        assert!(!registry.has_recent_heartbeat("a"));
        registry.heartbeat("a");
        assert!(registry.has_recent_heartbeat("a"));
        tokio::time::advance(LEASE).await;
        assert!(!registry.has_recent_heartbeat("a"));
    }
}
