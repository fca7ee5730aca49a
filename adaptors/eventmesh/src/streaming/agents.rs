//! Tracks the agents that serve streaming sessions, and assigns sessions to them.

use std::collections::HashMap;
use std::time::Duration;

use framegate_broker::Principal;
use serde::Deserialize;
use tokio::time::Instant;
use uuid::Uuid;

use crate::limits::{AGENTS_MAX, BINDING_TIME, SESSION_IDLE, SESSIONS_MAX};
use crate::subscriptions::subscription::ClientKey;

/// The body of an agent's registration or heartbeat.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct AgentInfo {
    pub(crate) agent_id: String,
    /// The models that the agent serves. Empty means all.
    capabilities: Vec<String>,
    /// The maximum number of concurrent sessions, 100 by default.
    capacity: Option<u32>,
    active_sessions: Option<u32>,
}

#[derive(Debug)]
struct Agent {
    info: AgentInfo,
    /// The user who registered it.
    owner: String,
    account: u64,
    is_ready: bool,
    last_seen: Instant,
}

/// A session between a client and an agent.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    pub(crate) agent: String,
    pub(crate) client_key: ClientKey,
    /// The account id of the client's user.
    account: u64,
    pub(crate) model: Option<String>,
    last_used: Instant,
}

#[derive(Debug)]
pub(crate) struct AgentPool {
    /// An agent is removed after this long without a heartbeat.
    stale: Duration,
    agents: HashMap<String, Agent>,
    sessions: HashMap<String, Session>,
    /// The agent last assigned to each client, and when.
    bindings: HashMap<ClientKey, (String, Instant)>,
}

impl AgentPool {
    pub(crate) fn new(stale: Duration) -> Self {
        Self { stale, agents: HashMap::new(), sessions: HashMap::new(), bindings: HashMap::new() }
    }

    /// Registers an agent, which gets no sessions until it is ready. Returns `false` at the agent limit.
    pub(crate) fn register(&mut self, info: AgentInfo, owner: &str, account: u64) -> bool {
        self.expire();
        if self.agents.len() >= AGENTS_MAX && !self.agents.contains_key(&info.agent_id) {
            return false;
        }
        let agent =
            Agent { is_ready: false, last_seen: Instant::now(), info, owner: owner.to_owned(), account };
        self.agents.insert(agent.info.agent_id.clone(), agent);
        true
    }

    /// Marks an agent as ready for sessions. Returns `false` if it is unknown.
    pub(crate) fn ready(&mut self, id: &str) -> bool {
        self.touch(id).map(|agent| agent.is_ready = true).is_some()
    }

    /// Records a heartbeat. Returns `false` if the agent is unknown and must register again.
    pub(crate) fn heartbeat(&mut self, info: &AgentInfo) -> bool {
        self.touch(&info.agent_id).map(|agent| agent.info.active_sessions = info.active_sessions).is_some()
    }

    fn touch(&mut self, id: &str) -> Option<&mut Agent> {
        self.expire();
        let agent = self.agents.get_mut(id)?;
        agent.last_seen = Instant::now();
        Some(agent)
    }

    /// Removes an agent and its sessions.
    pub(crate) fn unregister(&mut self, id: &str) {
        self.agents.remove(id);
        self.expire();
    }

    /// The user and account id that registered the agent, if it is alive.
    pub(crate) fn owner(&self, id: &str) -> Option<(&str, u64)> {
        self.agents.get(id).filter(|_| self.is_alive(id)).map(|agent| (agent.owner.as_str(), agent.account))
    }

    pub(crate) fn is_alive(&self, id: &str) -> bool {
        self.agents.get(id).is_some_and(|agent| agent.last_seen.elapsed() < self.stale)
    }

    /// Removes stale agents, and sessions and bindings that have expired or lost their agent.
    fn expire(&mut self) {
        let stale = self.stale;
        self.agents.retain(|_, agent| agent.last_seen.elapsed() < stale);
        let agents = &self.agents;
        self.sessions.retain(|_, session| {
            session.last_used.elapsed() < SESSION_IDLE && agents.contains_key(&session.agent)
        });
        self.bindings
            .retain(|_, (agent, since)| since.elapsed() < BINDING_TIME && agents.contains_key(agent));
    }

    /// Opens a session and returns its ID, or `None` if no agent that passes `may_use` is available.
    ///
    /// The client's previous agent is preferred, and then the least loaded one.
    pub(crate) fn open(
        &mut self,
        client_key: ClientKey,
        account: u64,
        model: Option<String>,
        may_use: impl Fn(&str) -> bool,
    ) -> Option<String> {
        self.expire();
        if self.sessions.len() >= SESSIONS_MAX {
            return None;
        }
        let load = |agent: &Agent| {
            let assigned =
                self.sessions.values().filter(|session| session.agent == agent.info.agent_id).count();
            assigned.max(agent.info.active_sessions.unwrap_or(0) as usize)
        };
        let is_eligible = |agent: &&Agent| {
            let models = &agent.info.capabilities;
            agent.is_ready
                && may_use(&agent.info.agent_id)
                && load(agent) < agent.info.capacity.unwrap_or(100) as usize
                && (models.is_empty() || model.as_ref().is_none_or(|model| models.contains(model)))
        };
        let bound =
            self.bindings.get(&client_key).and_then(|(agent, _)| self.agents.get(agent)).filter(is_eligible);
        let tie_breaker = || Uuid::new_v4().as_u128();
        let least_loaded =
            || self.agents.values().filter(is_eligible).min_by_key(|agent| (load(agent), tie_breaker()));
        let agent = bound.or_else(least_loaded)?.info.agent_id.clone();
        let id = format!("{agent}:{}", Uuid::new_v4().simple());
        let now = Instant::now();
        self.bindings.insert(client_key.clone(), (agent.clone(), now));
        self.sessions.insert(id.clone(), Session { agent, client_key, account, model, last_used: now });
        Some(id)
    }

    /// Looks up a session of `user` and resets its idle timeout.
    pub(crate) fn session(&mut self, id: &str, user: &Principal) -> Option<Session> {
        self.expire();
        let session = self
            .sessions
            .get_mut(id)
            .filter(|session| user.is_owner(&session.client_key.user, Some(session.account)))?;
        session.last_used = Instant::now();
        Some(session.clone())
    }

    pub(crate) fn close(&mut self, id: &str) {
        self.sessions.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::Name;

    use super::*;

    fn user(name: &'static str) -> Principal {
        Principal::unrestricted(Name::from_static(name))
    }

    fn client_key(client: &str) -> ClientKey {
        ClientKey { user: "u".to_owned(), client: client.to_owned() }
    }

    fn agents(registrations: &[&str]) -> AgentPool {
        let mut agents = AgentPool::new(Duration::from_secs(30));
        for info in registrations {
            let info: AgentInfo = serde_json::from_str(info).unwrap();
            let id = info.agent_id.clone();
            assert!(agents.register(info, "u", 0) && agents.ready(&id));
        }
        agents
    }

    fn agent_of(session: Option<String>) -> Option<String> {
        session.and_then(|id| id.split_once(':').map(|(agent, _)| agent.to_owned()))
    }

    #[tokio::test(start_paused = true)]
    async fn assigns_by_capability_load_and_affinity() {
        let mut agents = agents(&[
            r#"{"agentId":"a","capabilities":["m"],"capacity":1}"#,
            r#"{"agentId":"b","capacity":2}"#,
        ]);
        let mut open = |client: &str, model: &str| {
            agent_of(agents.open(client_key(client), 0, Some(model.to_owned()), |_| true))
        };
        assert_eq!(open("1", "other").as_deref(), Some("b"));
        assert_eq!(open("2", "m").as_deref(), Some("a"), "expected the least loaded agent");
        assert_eq!(open("1", "m").as_deref(), Some("b"), "expected the client's previous agent");
        assert_eq!(open("3", "m"), None, "all agents are at capacity");
    }

    #[tokio::test(start_paused = true)]
    async fn unready_and_stale_agents_get_no_sessions() {
        let mut agents = agents(&[]);
        assert!(agents.register(AgentInfo { agent_id: "a".to_owned(), ..AgentInfo::default() }, "u", 0));
        assert_eq!(agents.open(client_key("1"), 0, None, |_| true), None);
        assert!(agents.ready("a") && !agents.ready("b"));
        let id = agents.open(client_key("1"), 0, None, |_| true).unwrap();
        assert!(agents.session(&id, &user("u")).is_some() && agents.session(&id, &user("other")).is_none());
        tokio::time::advance(Duration::from_secs(31)).await;
        assert!(!agents.is_alive("a") && agents.session(&id, &user("u")).is_none());
        assert!(!agents.heartbeat(&AgentInfo { agent_id: "a".to_owned(), ..AgentInfo::default() }));
    }
}
