//! Reads the recent problems and the counters of losses, and takes the refusals that protocols make.

use std::collections::BTreeMap;

use super::{Admin, Broker, PublishCheck};
use crate::access::Principal;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::problem::{BadInput, Culprit, Incident, Losses, Place, Problem, Reason, Subject};

impl Broker {
    /// Records that a protocol has refused a request without asking the broker. Never blocks.
    pub fn report_refusal(&self, principal: &Principal, vhost: &Name, error: &BrokerError) {
        self.shared().report_refusal(principal, vhost, error, None);
    }

    /// Records packets that a protocol has refused. `user` is empty before a login. Never blocks.
    pub fn report_bad_input(
        &self,
        vhost: &Name,
        listener: Option<&str>,
        label: &str,
        user: &str,
        input: &BadInput,
    ) {
        let client = Culprit { user, label, client_id: "" };
        let place = if listener.is_some() { Place::Listener } else { Place::Vhost };
        let incident = Incident::new(vhost, input.reason, place, listener.unwrap_or_default());
        self.shared().report(&Incident { client, detail: &input.detail, count: input.count, ..incident });
    }

    /// Like [`Self::report_refusal`], for a refusal that concerns the messages to one exchange and key.
    pub fn report_refusal_at(
        &self,
        principal: &Principal,
        vhost: &Name,
        error: &BrokerError,
        exchange: &Name,
        key: &Name,
    ) {
        let subject = Subject::of_address(exchange, key.clone());
        self.shared().report_refusal(principal, vhost, error, Some(&subject));
    }
}

impl Admin<'_> {
    /// Returns the recent problems of a vhost, in no particular order. Each counts its incidents from `since_ms`
    /// on. They name other users and any object, so only a user who may monitor the broker gets them.
    ///
    /// # Errors
    /// `NotFound` if the vhost does not exist, and `Forbidden` if the principal may not enter or monitor it.
    pub fn problems(
        self,
        principal: &Principal,
        vhost: &Name,
        since_ms: u64,
    ) -> Result<Vec<Problem>, BrokerError> {
        self.broker.check_vhost(principal, vhost)?;
        if !principal.may_monitor() {
            return Err(principal.forbidden(Access::Read, Kind::Vhost, vhost, vhost));
        }
        Ok(self.broker.shared().problems.recent(vhost, since_ms))
    }

    /// Removes the recent problems of all vhosts and returns them, so that a mirror can pass them to the owner.
    #[must_use]
    pub fn take_problems(self) -> Vec<Problem> {
        self.broker.shared().problems.take()
    }

    /// Lists and counts the problems that a mirror has taken. They get the time of this call.
    pub fn add_problems(self, problems: &[Problem]) {
        for problem in problems {
            if let Ok(vhost) = Name::new(&problem.vhost) {
                self.broker.shared().report(&problem.to_incident(&vhost));
            }
        }
    }

    /// Returns the number of messages and requests that have had each problem since startup.
    #[must_use]
    pub fn problem_totals(self) -> BTreeMap<Reason, u64> {
        self.broker.shared().problems.totals()
    }

    /// Returns what a queue, topic or exchange has discarded and refused. Permissions are not checked.
    #[must_use]
    pub fn losses(self, vhost: &str, place: Place, name: &str) -> Losses {
        self.broker.shared().problems.losses(vhost, place, name)
    }
}

impl PublishCheck {
    /// Like [`Broker::report_refusal`], for the client of this connection.
    pub fn report_refusal(&self, error: &BrokerError) {
        self.executor.shared().report_refusal(&self.principal.load(), &self.vhost, error, None);
    }

    /// Like [`Self::report_refusal`], for a refusal that concerns the messages to one exchange and key.
    pub fn report_refusal_at(&self, error: &BrokerError, exchange: &Name, key: &Name) {
        let subject = Subject::of_address(exchange, key.clone());
        self.executor.shared().report_refusal(&self.principal.load(), &self.vhost, error, Some(&subject));
    }
}
