//! Drops the forbidden publishes and wills whose refusal cannot be reported.
//!
//! The only other choice is to close the connection. A device then reconnects and repeats the message, so one
//! forbidden topic would keep it from publishing anything. A publish that violates a schema is treated alike.

use framegate_adaptor_api::broker::{Name, Retain, Will};
use framegate_adaptor_api::session::Held;
use framegate_adaptor_api::{Outbound, tracing};

use super::MqttSession;
use crate::codec::{Fault, reason};
use crate::counters::Skipped;
use crate::topic;

/// Refuses a key to which only the server may publish.
pub(super) fn check_unreserved(key: &str) -> Result<(), Fault> {
    if topic::is_reserved(key) {
        let topic = topic::swapped(key);
        return Err(Fault::invalid(reason::NOT_AUTHORIZED, "topic", &topic, "is reserved for the server"));
    }
    Ok(())
}

impl MqttSession {
    /// Checks that the login may change a retained message, without waiting for the broker to refuse it.
    pub(super) fn check_retain(&self, key: &Name, retain: Retain) -> Result<(), Fault> {
        match &self.restricted {
            Some(user) if retain != Retain::Unchanged => Ok(user.check_retain(key, &self.vhost)?),
            _ => Ok(()),
        }
    }

    pub(super) fn check_will(&self, will: &Will, out: &Outbound) -> Result<(), Fault> {
        will.publish.keys.iter().try_for_each(|key| self.check_retain(key, will.retain))?;
        will.publish.keys.iter().try_for_each(|key| check_unreserved(key))?;
        Ok(out.hold_publish(&mut Held::default(), &will.publish)?)
    }

    /// Returns whether a refused publish is dropped without telling the client. `needs_ack` is false for QoS 0.
    pub(super) fn drops(&self, fault: &Fault, needs_ack: bool) -> bool {
        matches!(fault.code, reason::NOT_AUTHORIZED | reason::PAYLOAD_FORMAT_INVALID)
            && (!needs_ack || self.acknowledges_forbidden())
    }

    pub(super) fn acknowledges_forbidden(&self) -> bool {
        self.settings.acknowledge_forbidden && !self.writer.is_v5()
    }

    /// Drops a forbidden publish with QoS 0. Any other fault is returned, and closes the connection.
    pub(super) fn refuse_qos_0(&self, fault: Fault) -> Result<(), Fault> {
        if !self.drops(&fault, false) {
            return Err(fault);
        }
        self.record_dropped("publish", &fault);
        Ok(())
    }

    pub(super) fn record_dropped(&self, what: &str, fault: &Fault) {
        // The broker counts and logs the violations of schemas.
        if fault.code == reason::PAYLOAD_FORMAT_INVALID {
            return;
        }
        self.services.counters.count(Skipped::ForbiddenPublish);
        if let Some(suppressed) = self.services.forbidden_log.acquire() {
            tracing::warn!(
                client_id = ?self.client_id,
                reason = fault.message.as_str(),
                suppressed = (suppressed > 0).then_some(suppressed),
                "dropping a forbidden MQTT {what}"
            );
        }
    }
}
