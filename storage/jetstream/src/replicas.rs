//! Finds a message that one replica lacks or has damaged.
//!
//! NATS does not repair a hole in a replica, lets that replica become the leader, and reports every read error
//! as a missing message. It also cannot address a follower: a direct get goes to a random replica. So direct
//! gets are repeated until each replica has answered.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_nats::{StatusCode, header};
use framegate_storage::StoreError;
use serde_json::{Value, json};

use crate::connection::TracedReply;
use crate::format::{Message, to_json};
use crate::options::Options;
use crate::retry::{RETRY_DELAY, pause};
use crate::stream::{POLL_TIMEOUT, Stream};
use crate::{Result, lock};

/// With these numbers, the chance that a reachable replica is never chosen is below one in ten million.
const ROUNDS_MAX: usize = 8;
const REQUESTS_PER_REPLICA: usize = 2;
/// A replica from which the leader has not heard for this long is not waited for.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const LAG_MESSAGES_MAX: u64 = 2;
/// Under load, a healthy follower is often some writes behind.
const HEALTHY_LAG_MAX: u64 = 1000;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Entries of the [`DamageLog`] for events that concern no particular server. A server's name has no spaces.
const SEARCH: &str = "a search";
const OUTAGE: &str = "an outage";

/// Selects one message. Subjects are relative to the shard's prefix.
#[derive(Clone, Copy)]
pub(crate) enum Query<'a> {
    At(u64),
    /// The first message that matches a filter, at or after a sequence.
    Next(&'a str, u64),
    /// The last message of a subject.
    Last(&'a str),
    /// The last message of the stream.
    Newest,
}

impl Query<'_> {
    pub(crate) fn request(self, options: &Options) -> Value {
        match self {
            Self::At(sequence) => json!({ "seq": sequence }),
            Self::Next(filter, from) => {
                json!({ "seq": from.max(1), "next_by_subj": options.subject(filter) })
            }
            Self::Last(suffix) => json!({ "last_by_subj": options.subject(suffix) }),
            Self::Newest => json!({ "last_by_subj": ">" }),
        }
    }

    /// Orders answers, the best first: by the message that they name, and then intact before damaged.
    fn rank(self, answer: &Answer) -> (u64, bool) {
        let (sequence, is_damaged) = match answer {
            Answer::Intact(message) => (message.header.sequence, false),
            Answer::Damaged(sequence, _) => (*sequence, true),
            Answer::Missing => return (u64::MAX, true),
        };
        match self {
            Self::At(first) | Self::Next(_, first) if sequence < first => (u64::MAX, true),
            Self::At(_) | Self::Next(..) => (sequence, is_damaged),
            Self::Last(_) | Self::Newest => (u64::MAX - sequence, is_damaged),
        }
    }
}

/// What one replica has for a query.
pub(crate) enum Answer {
    Intact(Message),
    Damaged(u64, StoreError),
    Missing,
}

pub(crate) struct Replica {
    name: String,
    is_reachable: bool,
    /// Whether it has stored all that the leader has.
    is_current: bool,
    /// Whether it has answered this leader, and is at most slightly behind.
    keeps_up: bool,
}

impl Replica {
    /// Parses the `cluster` field of a stream's information. The leader comes first.
    pub(crate) fn list(cluster: &Value) -> Vec<Self> {
        let Some(leader) = cluster["leader"].as_str() else { return Vec::new() };
        let mut replicas =
            vec![Self { name: leader.to_owned(), is_reachable: true, is_current: true, keeps_up: true }];
        for follower in cluster["replicas"].as_array().into_iter().flatten() {
            let silence = Duration::from_nanos(follower["active"].as_u64().unwrap_or(0));
            replicas.push(Self {
                name: follower["name"].as_str().unwrap_or_default().to_owned(),
                is_reachable: follower["offline"] != true && silence < SILENCE_MAX,
                is_current: follower["current"] == true,
                keeps_up: !silence.is_zero() && follower["lag"].as_u64().unwrap_or(0) <= HEALTHY_LAG_MAX,
            });
        }
        replicas
    }

    /// Counts the replicas that are reachable and keep up. A server outside a cluster lists none, but has one.
    pub(crate) fn count_healthy(cluster: &Value) -> usize {
        Self::list(cluster).iter().filter(|replica| replica.is_reachable && replica.keeps_up).count().max(1)
    }
}

/// The best answer of all replicas that were asked.
pub(crate) struct Found {
    pub(crate) message: Option<Message>,
    /// The replicas that did not answer or are behind, and so may hold a better answer.
    unasked: Vec<String>,
}

impl Found {
    /// Fails with `Unavailable` unless every replica has answered.
    pub(crate) fn check_complete(&self, stream: &Stream) -> Result<()> {
        if self.unasked.is_empty() {
            return Ok(());
        }
        let servers = self.unasked.join(", ");
        Err(stream.unavailable(format_args!(
            "a message is missing or damaged, and the replica on {servers} cannot be asked for it"
        )))
    }
}

/// When each damaged server was last named in a warning.
#[derive(Default)]
pub(crate) struct DamageLog(Mutex<HashMap<String, Instant>>);

impl DamageLog {
    fn is_due(&self, server: &str) -> bool {
        let mut warned = lock(&self.0);
        warned.retain(|_, at| at.elapsed() < WARNING_INTERVAL);
        !warned.contains_key(server) && warned.insert(server.to_owned(), Instant::now()).is_none()
    }
}

impl Stream {
    /// Asks the leader, and then the other replicas unless the leader's message `is_wanted`.
    ///
    /// # Errors
    /// `Unavailable` unless a majority has answered, and the damage if every copy of the message is damaged.
    pub(crate) fn find(&self, query: Query<'_>, is_wanted: &dyn Fn(&Message) -> bool) -> Result<Found> {
        match self.ask_leader(query)? {
            Answer::Intact(message) if is_wanted(&message) => {
                Ok(Found { message: Some(message), unasked: Vec::new() })
            }
            answer => self.survey(query, answer, is_wanted),
        }
    }

    /// Looks in the background for the replica that did not return the intact message at `sequence`.
    pub(crate) fn report_hole(self: &Arc<Self>, sequence: u64) {
        // A replica may not have the newest messages yet.
        if sequence + LAG_MESSAGES_MAX < self.known_tail() && self.damage_log.is_due(SEARCH) {
            let stream = Arc::clone(self);
            let search = move || drop(stream.find(Query::At(sequence), &|_| false));
            drop(std::thread::Builder::new().name("jetstream-check".to_owned()).spawn(search));
        }
    }

    /// Warns that a body may only be on a replica that cannot be asked.
    pub(crate) fn report_outage(&self, outage: &StoreError) {
        if self.damage_log.is_due(OUTAGE) {
            tracing::warn!("cannot read a message body: {outage}");
        }
    }

    fn survey(
        &self,
        query: Query<'_>,
        leader: Answer,
        is_wanted: &dyn Fn(&Message) -> bool,
    ) -> Result<Found> {
        let replicas = self.replicas()?;
        let subject = self.api_subject("DIRECT.GET");
        let request = to_json(&query.request(&self.options));
        // Leadership may have moved since the first answer, so only a traced reply counts for a replica.
        let mut best = leader;
        let mut ranks = HashMap::new();
        let mut untraced = 0;
        let is_settled = |best: &Answer| matches!(best, Answer::Intact(message) if is_wanted(message));
        let copies = replicas.len() * REQUESTS_PER_REPLICA;
        for _ in 0..if replicas.len() > 1 { ROUNDS_MAX } else { 0 } {
            for TracedReply { server, message } in
                self.connection.request_traced(&subject, &request, copies, POLL_TIMEOUT)
            {
                let Some(answer) = self.parse_direct(&message)? else { continue };
                match server {
                    Some(server) => drop(ranks.insert(server, query.rank(&answer))),
                    None => untraced += 1,
                }
                if query.rank(&answer) < query.rank(&best) {
                    best = answer;
                }
            }
            let is_awaited = |replica: &Replica| replica.is_reachable && !ranks.contains_key(&replica.name);
            let is_blamed = ranks.values().any(|rank| *rank > query.rank(&best));
            if !replicas.iter().any(is_awaited) || (is_settled(&best) && (is_blamed || untraced > 0)) {
                break;
            }
        }
        if let Answer::Intact(message) = &best {
            let is_worse = |name: &String| ranks.get(name).is_some_and(|rank| *rank > query.rank(&best));
            for replica in replicas.iter().filter(|replica| replica.is_current && is_worse(&replica.name)) {
                self.warn_if_damaged(&replica.name, message.header.sequence);
            }
        }
        // If traces are not delivered, the number of replies has to show that every replica was asked.
        let is_sampled = replicas.len() < 2 || untraced == ROUNDS_MAX * copies;
        let has_answered =
            |replica: &&Replica| ranks.contains_key(&replica.name) || (is_sampled && replica.is_reachable);
        let answered: Vec<_> = replicas.iter().filter(has_answered).collect();
        let is_asked =
            |replica: &Replica| replica.is_current && answered.iter().any(|a| a.name == replica.name);
        let unasked = replicas.iter().filter(|replica| !is_asked(replica)).map(|r| r.name.clone()).collect();
        let found = Found { message: None, unasked };
        if !is_settled(&best) && (answered.len() * 2 <= replicas.len() || matches!(best, Answer::Damaged(..)))
        {
            found.check_complete(self)?;
        }
        match best {
            Answer::Intact(message) => Ok(Found { message: Some(message), ..found }),
            Answer::Damaged(_, error) => Err(error),
            Answer::Missing => Ok(found),
        }
    }

    /// Parses the reply to a direct get. Returns `None` if it says nothing about the message.
    fn parse_direct(&self, reply: &async_nats::Message) -> Result<Option<Answer>> {
        if let Some(status) = reply.status {
            return Ok((status == StatusCode::NOT_FOUND).then_some(Answer::Missing));
        }
        let sequence = reply.headers.as_ref().and_then(|headers| headers.get(header::NATS_SEQUENCE));
        let sequence = sequence.and_then(|sequence| sequence.as_str().parse().ok());
        sequence.map(|sequence| self.answer(sequence, &reply.payload)).transpose()
    }

    /// Warns about a server that lacked an intact message. It may only have been behind, or ahead with a purge,
    /// so the replicas are asked again after they have had time to agree.
    fn warn_if_damaged(&self, server: &str, sequence: u64) {
        let is_known = lock(&self.damage_log.0).get(server).is_some_and(|at| at.elapsed() < WARNING_INTERVAL);
        if is_known {
            return;
        }
        pause(RETRY_DELAY);
        let subject = self.api_subject("DIRECT.GET");
        let request = to_json(&json!({ "seq": sequence }));
        let mut is_missing = None;
        let mut is_elsewhere = false;
        for _ in 0..ROUNDS_MAX {
            let copies = self.options.replicas * REQUESTS_PER_REPLICA;
            for reply in self.connection.request_traced(&subject, &request, copies, POLL_TIMEOUT) {
                let Ok(Some(answer)) = self.parse_direct(&reply.message) else { continue };
                let is_intact = matches!(answer, Answer::Intact(_));
                match reply.server.as_deref() {
                    Some(name) if name == server => is_missing = Some(!is_intact),
                    _ => is_elsewhere |= is_intact,
                }
            }
            if is_missing == Some(false) || (is_missing.is_some() && is_elsewhere) {
                break;
            }
        }
        if is_missing == Some(true) && is_elsewhere && self.damage_log.is_due(server) {
            tracing::warn!(
                stream = self.options.stream_name(),
                server,
                sequence,
                "a replica of the stream is damaged; reading from the others until it is replaced"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_healthy_while_it_answers_and_keeps_up() {
        for (follower, expected) in [
            (json!({ "current": true, "active": 7000 }), 2),
            (json!({ "current": false, "active": 7000, "lag": 2 }), 2),
            (json!({ "current": false, "active": 7000, "lag": 5000 }), 1),
            // A killed follower, and a killed leader as its successor sees it.
            (json!({ "current": true, "active": 4_000_000_000_u64 }), 1),
            (json!({ "current": false, "active": 0, "lag": 2 }), 1),
        ] {
            let cluster = json!({ "leader": "n0", "replicas": [follower] });
            assert_eq!(Replica::count_healthy(&cluster), expected, "{cluster}");
        }
        assert_eq!(Replica::count_healthy(&Value::Null), 1);
    }
}
