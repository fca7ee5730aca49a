//! Takes each step in the model and on the server, chooses the probes, and compares the outcomes.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::rc::Rc;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;

use super::backend::Backend;
use super::connections::{Connection, Lifetime, connect};
use super::coverage::Coverage;
use super::logins::{DEFAULT_VHOST, Login, MODERATED, Protocol, Scopes};
use super::rules::{Action, Fate, Model, Target, lifetime_applies};
use super::server::{SESSIONS_MAX, Server};
use super::steps::Step;
use super::{probes, scenarios};

// These limit the actions that are tried on new connections after each step, which dominate the test's time.
const SAMPLED_LOGINS: usize = 2;
const PROBES_OF_NEW_LOGIN: usize = 2;
const PROBES_OF_CHANGED_LOGIN: usize = 4;

/// The number of JWTs, the newest ones, that keep connections open.
const CONNECTED_JWTS: usize = 2 * Scopes::ALL.len();
/// The number of open connections of one login, each over another protocol.
const CONNECTIONS_PER_LOGIN: usize = 3;
/// The share of the open connections that publish after each step.
const PUBLISHING_SHARE: f64 = 0.05;

/// A connection that stays open from step to step.
struct Subscriber {
    login: Login,
    target: Target,
    /// The state in which it connected.
    opened: Rc<Model>,
    connection: Box<dyn Connection>,
}

pub(super) struct Driver {
    pub(super) rng: StdRng,
    pub(super) model: Model,
    pub(super) coverage: Coverage,
    seed: u64,
    steps: Vec<Step>,
    /// What is being tried, for the report of a failure.
    trying: String,
    subscribers: Vec<Subscriber>,
    backend: Backend,
    server: Server,
}

impl Driver {
    pub(super) fn start(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let model = scenarios::first_state(&mut rng);
        let server = Server::start(&model);
        let mut driver = Self {
            rng,
            model,
            coverage: Coverage::default(),
            seed,
            steps: Vec::new(),
            trying: String::new(),
            subscribers: Vec::new(),
            backend: Backend::create(&server),
            server,
        };
        driver.open_connections();
        driver
    }

    pub(super) fn steps_taken(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn take(&mut self, step: Step) {
        self.steps.push(step.clone());
        self.coverage.add_step(&step);
        self.trying = format!("{step:?}");
        let is_restart = matches!(step, Step::Restart | Step::Kill);
        if is_restart {
            self.subscribers.clear();
        }
        let before = self.model.clone();
        self.model.apply(&step);
        self.server.apply(&step, &self.model);
        match &step {
            Step::OpenSession(login, id) => {
                let expected = before.open_session(login, *id);
                self.compare(probes::open_session(&self.server, login, *id), expected);
                self.coverage.add_session(expected);
            }
            Step::FillSessions { untrusted, device } => self.fill_sessions(untrusted, device),
            Step::PublishExpiring(logins) => self.publish_expiring(logins),
            _ => {}
        }
        self.probe_changes(&before);
        if is_restart {
            self.probe_every_login();
        }
        self.probe_sample();
        self.check_open_connections(&before);
        self.publish_on_open_connections();
        self.open_connections();
    }

    #[track_caller]
    fn compare<T: PartialEq + Debug>(&self, server: T, model: T) {
        assert!(server == model, "{}\n  server: {server:?}\n  model:  {model:?}", self.trying);
    }

    fn probe(&mut self, login: &Login, action: Action) {
        self.trying = format!("{action:?} on a new connection of {login:?}");
        let expected = self.model.outcome(login, action);
        self.compare(probes::attempt(&self.server, login, action), expected);
        self.coverage.add_action(login, action, expected);
    }

    /// Tries what the step has changed: everything on the admin API, and a sample on the protocols.
    fn probe_changes(&mut self, before: &Model) {
        for login in self.model.logins.clone() {
            let is_new = !before.logins.contains(&login);
            let mut changed = Vec::new();
            for mut actions in probes::action_groups(&login) {
                let outcomes = |action: &Action| [before, &self.model].map(|it| it.outcome(&login, *action));
                actions.retain(|action| is_new || matches!(outcomes(action), [old, new] if old != new));
                // A change from one denial to another matters less.
                if !is_new && actions.iter().any(|action| outcomes(action).contains(&Ok(()))) {
                    actions.retain(|action| outcomes(action).contains(&Ok(())));
                }
                changed.extend(actions.choose(&mut self.rng).copied());
            }
            let (mut chosen, others): (Vec<_>, Vec<_>) = changed
                .into_iter()
                .partition(|action| matches!(action, Action::WhoAmI | Action::CreateToken));
            let count = if is_new { PROBES_OF_NEW_LOGIN } else { PROBES_OF_CHANGED_LOGIN };
            chosen.extend(others.choose_multiple(&mut self.rng, count));
            for action in chosen {
                self.probe(&login, action);
            }
        }
    }

    /// Checks that a restart has neither revived nor ended a login.
    fn probe_every_login(&mut self) {
        for login in self.model.logins.clone() {
            if login.protocols().contains(&Protocol::Http) {
                self.probe(&login, Action::WhoAmI);
            }
            if self.model.outcome(&login, Action::WhoAmI).is_ok() {
                self.probe_at_random(&login);
            }
        }
    }

    fn probe_sample(&mut self) {
        let logins: Vec<_> =
            self.model.logins.choose_multiple(&mut self.rng, SAMPLED_LOGINS).cloned().collect();
        for login in logins {
            self.probe_at_random(&login);
        }
    }

    fn probe_at_random(&mut self, login: &Login) {
        let groups = probes::action_groups(login);
        let group = groups.choose(&mut self.rng).expect("a group");
        let action = *group.choose(&mut self.rng).expect("an action");
        self.probe(login, action);
    }

    /// Waits for the connections that must close, and checks that the others still receive.
    fn check_open_connections(&mut self, before: &Model) {
        let marker = format!("after step {}.", self.steps.len());
        let mut marked = BTreeSet::new();
        for mut subscriber in std::mem::take(&mut self.subscribers) {
            let Subscriber { login, target, opened, connection } = &mut subscriber;
            let fate = self.model.fate(opened, before, login, *target);
            self.trying = format!("the subscription to {target:?} of {login:?}, which must be {fate:?}");
            self.coverage.add_fate(login, target.protocol, fate);
            if fate == Fate::Closed {
                while connection.receive().is_some() {}
            }
            if fate != Fate::Open {
                continue;
            }
            if marked.insert((target.vhost, target.topic)) {
                let route = format!("POST /v1/topics/{}/events?vhost={}", target.topic, target.vhost);
                self.server.gateway().http().token("root").ok(&route, &json!(marker));
            }
            let is_open = std::iter::from_fn(|| connection.receive()).any(|text| text.contains(&marker));
            self.compare(if is_open { Fate::Open } else { Fate::Closed }, fate);
            self.subscribers.push(subscriber);
        }
    }

    fn publish_on_open_connections(&mut self) {
        for mut subscriber in std::mem::take(&mut self.subscribers) {
            let Subscriber { login, target, opened, connection } = &mut subscriber;
            let targets = probes::targets(login, target.protocol).filter(|it| it.vhost == target.vhost);
            let target = targets.choose(&mut self.rng).expect("a topic");
            let expected = self.model.outcome(login, Action::Publish(target));
            // The manual does not promise that an open connection gains a permission.
            let is_gained = expected.is_ok() && opened.outcome(login, Action::Publish(target)).is_err();
            if !is_gained && self.rng.random_bool(PUBLISHING_SHARE) {
                self.trying = format!("a publish to {target:?} on an open connection of {login:?}");
                self.compare(connection.publish(target.topic, "probe", Lifetime::Unlimited), expected);
                // Some protocols end the connection or its channel after a denial.
                if expected.is_err() {
                    continue;
                }
            }
            self.subscribers.push(subscriber);
        }
    }

    /// Gives the logins new connections in place of those that have ended.
    fn open_connections(&mut self) {
        let opened = Rc::new(self.model.clone());
        let oldest_jwt = self.model.tokens_signed().saturating_sub(CONNECTED_JWTS);
        let is_recent = |login: &Login| login.jwt().is_none_or(|jwt| jwt.serial >= oldest_jwt);
        self.subscribers.retain(|subscriber| is_recent(&subscriber.login));
        for login in self.model.logins.clone().into_iter().filter(is_recent) {
            let own = self.subscribers.iter().filter(|subscriber| subscriber.login == login);
            let used: Vec<_> = own.map(|subscriber| subscriber.target.protocol).collect();
            let unused = login.protocols().into_iter().filter(|protocol| !used.contains(protocol));
            for protocol in unused.choose_multiple(&mut self.rng, CONNECTIONS_PER_LOGIN - used.len()) {
                let is_allowed =
                    |target: &Target| self.model.outcome(&login, Action::Subscribe(*target)).is_ok();
                let Some(target) = probes::targets(&login, protocol).filter(is_allowed).choose(&mut self.rng)
                else {
                    continue;
                };
                self.trying = format!("a subscription to {target:?} of {login:?}");
                let connection =
                    probes::subscribe(&self.server, &login, target).expect("the model allows it");
                let opened = Rc::clone(&opened);
                self.subscribers.push(Subscriber { login: login.clone(), target, opened, connection });
            }
        }
    }

    fn fill_sessions(&mut self, untrusted: &Login, device: &Login) {
        let (count, has_room) = probes::fill_sessions(&self.server, untrusted, device);
        self.trying = format!("filling at most half of {SESSIONS_MAX} sessions, which stopped at {count}");
        self.compare((1..=SESSIONS_MAX / 2).contains(&count), true);
        self.trying = "a new session for the device".to_owned();
        self.compare(has_room, true);
    }

    fn publish_expiring(&mut self, logins: &[Login]) {
        let mut expected = BTreeSet::new();
        for login in logins {
            let mut messages = Protocol::ALL.map(|protocol| (protocol, Lifetime::Shortest)).to_vec();
            messages
                .extend([Protocol::Http, Protocol::WebSocket].map(|protocol| (protocol, Lifetime::UntilNow)));
            for (protocol, lifetime) in messages {
                let text = format!("{} {protocol:?} {lifetime:?}", login.kind());
                self.trying = format!("publishing {text}");
                let connection =
                    connect(&self.server, &self.server.credentials(login), protocol, DEFAULT_VHOST);
                self.compare(connection.and_then(|mut it| it.publish(MODERATED, &text, lifetime)), Ok(()));
                if !lifetime_applies(login) {
                    expected.insert(text);
                }
            }
        }
        for (consumer, received) in self.backend.fetch_late(&self.server) {
            self.trying = format!("the messages that reach the {consumer} after their lifetime");
            self.compare(&received, &expected);
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- steps of ACCESS_SEED={} ---", self.seed);
            for (index, step) in self.steps.iter().enumerate() {
                eprintln!("{:3} {step:?}", index + 1);
            }
            eprintln!("last tried: {}", self.trying);
        }
    }
}
