//! The series of each vhost that has stored sessions or retained messages.

use framegate_broker::{Principal, SessionTotals};

use super::samples::{Samples, escape_label};

/// Adds the vhosts that `principal` may monitor. Other users see only their own sessions, so they get no totals.
pub(super) fn collect(samples: &mut Samples, vhosts: &[SessionTotals], principal: &Principal) {
    for totals in vhosts.iter().filter(|totals| principal.may_monitor() && principal.may_enter(&totals.vhost))
    {
        samples.with_label("vhost", escape_label(&totals.vhost), |samples| {
            for (name, help, value) in [
                ("sessions", "Stored sessions, connected or not", totals.sessions),
                ("sessions_connected", "Stored sessions that have a connection", totals.connected),
                ("session_subscriptions", "Subscriptions of stored sessions", totals.subscriptions),
                (
                    "session_messages",
                    "Messages queued for sessions and shared subscriptions",
                    totals.messages,
                ),
                ("retained_messages", "Retained messages, which new subscriptions receive", totals.retained),
            ] {
                samples.gauge(name, help, value);
            }
            let help = "Messages that sessions and shared subscriptions dropped as overflow or as forbidden";
            samples.counter("session_messages_dropped", help, totals.dropped);
        });
    }
}
