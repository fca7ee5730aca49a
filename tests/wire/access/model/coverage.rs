//! Records what a run has tried, so that a change of the scenarios or of the sampling cannot hollow out the test.

use std::collections::BTreeSet;

use super::logins::{Account, LOGIN_SERVICE, Login, Protocol, Scopes};
use super::rules::{Action, Denial, Fate, Outcome, Session};
use super::steps::Step;

const OUTCOMES: [Outcome; 3] = [Ok(()), Err(Denial::Forbidden), Err(Denial::Refused)];
const FATES: [Fate; 2] = [Fate::Open, Fate::Closed];

#[derive(Default)]
pub(super) struct Coverage(BTreeSet<String>);

impl Coverage {
    pub(super) fn add_step(&mut self, step: &Step) {
        self.0.insert(step.kind());
    }

    pub(super) fn add_action(&mut self, login: &Login, action: Action, outcome: Outcome) {
        let name = match action {
            Action::Publish(target) => format!("Publish {:?}", target.protocol),
            Action::Subscribe(target) => format!("Subscribe {:?}", target.protocol),
            Action::Consume(_) => "Consume".to_owned(),
            Action::WhoAmI | Action::CreateToken => "admin API".to_owned(),
        };
        self.0.insert(format!("{name} {outcome:?}"));
        self.0.insert(format!("{} {:?}", login.kind(), outcome.is_ok()));
    }

    pub(super) fn add_fate(&mut self, login: &Login, protocol: Protocol, fate: Fate) {
        self.0.insert(format!("{protocol:?} {fate:?}"));
        self.0.insert(format!("{} {fate:?}", login.kind()));
    }

    pub(super) fn add_session(&mut self, outcome: Outcome<Session>) {
        self.0.insert(format!("session {outcome:?}"));
    }

    /// Asserts that every kind of step was taken, and that every kind of login and protocol met every outcome.
    pub(super) fn assert_complete(&self) {
        let mut required: Vec<String> = Step::KINDS.map(str::to_owned).into();
        let mut logins = vec![Login::AnonymousReader.kind(), LOGIN_SERVICE.to_owned()];
        logins.extend(Account::ALL.map(Account::name));
        logins.extend(Scopes::ALL.map(|scopes| format!("{scopes:?}")));
        for login in logins {
            required.extend([true, false].map(|is_allowed| format!("{login} {is_allowed}")));
            required.extend(FATES.map(|fate| format!("{login} {fate:?}")));
        }
        let mut actions = vec!["Consume".to_owned(), "admin API".to_owned()];
        for protocol in Protocol::ALL {
            actions.extend(["Publish", "Subscribe"].map(|action| format!("{action} {protocol:?}")));
            required.extend(FATES.map(|fate| format!("{protocol:?} {fate:?}")));
        }
        for action in actions {
            required.extend(OUTCOMES.map(|outcome| format!("{action} {outcome:?}")));
        }
        let sessions = [Ok(Session::New), Ok(Session::Resumed), Err(Denial::Forbidden)];
        required.extend(sessions.map(|outcome| format!("session {outcome:?}")));

        required.retain(|case| !self.0.contains(case));
        assert!(required.is_empty(), "the run has not covered {required:#?}");
    }
}
