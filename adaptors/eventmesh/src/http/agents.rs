//! Who works on streaming sessions: workers with what they can do, and which session each has. Decides; sends nothing (reference
//! `eventmesh.md` 4.7).

use std::collections::HashMap;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::Instant;
use uuid::Uuid;

use super::subscription::Who;
use crate::limits::{AGENTS_MAX, BINDING_TIME, SESSION_IDLE, SESSIONS_MAX};

/// What a worker says about itself.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Offer {
    pub(crate) agent_id: String,
    /// Models that it serves; none: all.
    capabilities: Vec<String>,
    capacity: Option<u32>,
    active_sessions: Option<u32>,
}

#[derive(Debug)]
struct Agent {
    offer: Offer,
    /// The user who registered it.
    owner: String,
    is_ready: bool,
    heard: Instant,
}

/// A session of a client with a worker.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    pub(crate) agent: String,
    pub(crate) who: Who,
    pub(crate) model: Option<String>,
    used: Instant,
}

/// See the top of the file.
#[derive(Debug)]
pub(crate) struct Agents {
    /// A worker that says nothing for so long is gone.
    stale: Duration,
    agents: HashMap<String, Agent>,
    sessions: HashMap<String, Session>,
    /// The worker that a client had last, and since when.
    bindings: HashMap<Who, (String, Instant)>,
}

impl Agents {
    pub(crate) fn new(stale: Duration) -> Self {
        Self { stale, agents: HashMap::new(), sessions: HashMap::new(), bindings: HashMap::new() }
    }

    /// A worker is there; it gets no session before it is ready. False: there are too many.
    pub(crate) fn register(&mut self, offer: Offer, owner: &str) -> bool {
        self.forget_old();
        if self.agents.len() >= AGENTS_MAX && !self.agents.contains_key(&offer.agent_id) {
            return false;
        }
        let agent = Agent { is_ready: false, heard: Instant::now(), offer, owner: owner.to_owned() };
        self.agents.insert(agent.offer.agent_id.clone(), agent);
        true
    }

    /// The worker takes sessions from now on. False: it is unknown.
    pub(crate) fn ready(&mut self, id: &str) -> bool {
        self.hear(id).map(|agent| agent.is_ready = true).is_some()
    }

    /// The worker lives. False: it is unknown, and must register again.
    pub(crate) fn heartbeat(&mut self, offer: &Offer) -> bool {
        let heard = self.hear(&offer.agent_id);
        heard.map(|agent| agent.offer.active_sessions = offer.active_sessions).is_some()
    }

    fn hear(&mut self, id: &str) -> Option<&mut Agent> {
        self.forget_old();
        let agent = self.agents.get_mut(id)?;
        agent.heard = Instant::now();
        Some(agent)
    }

    /// The worker leaves, and its sessions end.
    pub(crate) fn unregister(&mut self, id: &str) {
        self.agents.remove(id);
        self.forget_old();
    }

    /// The user who registered a worker that is still alive.
    pub(crate) fn owner(&self, id: &str) -> Option<&str> {
        self.agents.get(id).filter(|_| self.is_alive(id)).map(|agent| agent.owner.as_str())
    }

    /// Whether a worker is there.
    pub(crate) fn is_alive(&self, id: &str) -> bool {
        self.agents.get(id).is_some_and(|agent| agent.heard.elapsed() < self.stale)
    }

    /// Forgets workers that say nothing, and sessions that are idle or whose worker is gone.
    fn forget_old(&mut self) {
        let stale = self.stale;
        self.agents.retain(|_, agent| agent.heard.elapsed() < stale);
        let agents = &self.agents;
        self.sessions.retain(|_, session| {
            session.used.elapsed() < SESSION_IDLE && agents.contains_key(&session.agent)
        });
        self.bindings
            .retain(|_, (agent, since)| since.elapsed() < BINDING_TIME && agents.contains_key(agent));
    }

    /// Gives a client a session: with the worker that it had last, else with the one that has the least to do. Gives the
    /// session's id; None: no worker is free for it. Only workers whose id passes `may_use` are considered.
    pub(crate) fn open(
        &mut self,
        who: Who,
        model: Option<String>,
        may_use: impl Fn(&str) -> bool,
    ) -> Option<String> {
        self.forget_old();
        if self.sessions.len() >= SESSIONS_MAX {
            return None;
        }
        let load = |agent: &Agent| {
            let own = self.sessions.values().filter(|session| session.agent == agent.offer.agent_id).count();
            own.max(agent.offer.active_sessions.unwrap_or(0) as usize)
        };
        let fits = |agent: &&Agent| {
            let able = &agent.offer.capabilities;
            agent.is_ready
                && may_use(&agent.offer.agent_id)
                && load(agent) < agent.offer.capacity.unwrap_or(100) as usize
                && (able.is_empty() || model.as_ref().is_none_or(|model| able.contains(model)))
        };
        let bound = self.bindings.get(&who).and_then(|(agent, _)| self.agents.get(agent)).filter(fits);
        let chance = || Uuid::new_v4().as_u128();
        let least = || self.agents.values().filter(fits).min_by_key(|agent| (load(agent), chance()));
        let agent = bound.or_else(least)?.offer.agent_id.clone();
        let id = format!("{agent}:{}", Uuid::new_v4().simple());
        let now = Instant::now();
        self.bindings.insert(who.clone(), (agent.clone(), now));
        self.sessions.insert(id.clone(), Session { agent, who, model, used: now });
        Some(id)
    }

    /// A session of the user, which is in use now.
    pub(crate) fn session(&mut self, id: &str, user: &str) -> Option<Session> {
        self.forget_old();
        let session = self.sessions.get_mut(id).filter(|session| session.who.user == user)?;
        session.used = Instant::now();
        Some(session.clone())
    }

    /// Ends a session of the user. False: there is none.
    pub(crate) fn close(&mut self, id: &str, user: &str) -> bool {
        self.session(id, user).is_some_and(|_| self.sessions.remove(id).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn who(client: &str) -> Who {
        Who { user: "u".to_owned(), client: client.to_owned() }
    }

    fn agents(offers: &[&str]) -> Agents {
        let mut agents = Agents::new(Duration::from_secs(30));
        for offer in offers {
            let offer: Offer = serde_json::from_str(offer).unwrap();
            let id = offer.agent_id.clone();
            assert!(agents.register(offer, "u") && agents.ready(&id));
        }
        agents
    }

    fn agent_of(session: Option<String>) -> Option<String> {
        session.and_then(|id| id.split_once(':').map(|(agent, _)| agent.to_owned()))
    }

    #[tokio::test(start_paused = true)]
    async fn sessions_go_to_who_is_able_and_free_and_stay_there() {
        let mut agents = agents(&[
            r#"{"agentId":"a","capabilities":["m"],"capacity":1}"#,
            r#"{"agentId":"b","capacity":2}"#,
        ]);
        let mut open =
            |client: &str, model: &str| agent_of(agents.open(who(client), Some(model.to_owned()), |_| true));
        assert_eq!(open("1", "other").as_deref(), Some("b"));
        assert_eq!(open("2", "m").as_deref(), Some("a"), "the least loaded");
        assert_eq!(open("1", "m").as_deref(), Some("b"), "the one that it had");
        assert_eq!(open("3", "m"), None, "all are full");
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_not_ready_or_silent_gets_nothing() {
        let mut agents = agents(&[]);
        assert!(agents.register(Offer { agent_id: "a".to_owned(), ..Offer::default() }, "u"));
        assert_eq!(agents.open(who("1"), None, |_| true), None);
        assert!(agents.ready("a") && !agents.ready("b"));
        let id = agents.open(who("1"), None, |_| true).unwrap();
        assert!(agents.session(&id, "u").is_some() && agents.session(&id, "other").is_none());
        tokio::time::advance(Duration::from_secs(31)).await;
        assert!(!agents.is_alive("a") && !agents.close(&id, "u"));
        assert!(!agents.heartbeat(&Offer { agent_id: "a".to_owned(), ..Offer::default() }));
    }
}
