//! The frames of SASL, and the server's `open`.

use framegate_adaptor_api::{Credentials, LoginError, Outbound};

use super::codec::{Writer, descriptor, put_frame};
use crate::limits::AMQP10_SESSIONS_MAX;
use crate::session::handshake;
use crate::settings::Settings;

/// RabbitMQ's clients refuse other products, and enable features by version.
const PRODUCT: &str = "RabbitMQ";
const VERSION: &str = "4.2.5";
/// The name of the server's container, and of the node that leads every queue.
pub(super) const NODE: &str = "framegate";

/// The codes of `sasl-outcome`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SaslCode {
    Ok = 0,
    Refused = 1,
    /// The client should try again later.
    Unavailable = 4,
}

impl SaslCode {
    pub(super) fn of(error: &LoginError) -> Self {
        if *error == LoginError::Unavailable { Self::Unavailable } else { Self::Refused }
    }
}

/// Writes `sasl-mechanisms`, in the order of preference.
pub(super) fn put_mechanisms(has_certificate: bool, out: &mut Outbound) {
    put_frame(out.buffer(), 0, descriptor::SASL_MECHANISMS, |fields| {
        fields.symbols(
            ["EXTERNAL", "PLAIN", "AMQPLAIN", "ANONYMOUS"].into_iter().skip(usize::from(!has_certificate)),
        );
    });
}

pub(super) fn put_outcome(code: SaslCode, out: &mut Outbound) {
    put_frame(out.buffer(), 0, descriptor::SASL_OUTCOME, |fields| {
        fields.ubyte(code as u8);
    });
}

/// Reads `sasl-init`. The error is a text for the log.
pub(super) fn credentials(
    mechanism: &str,
    response: &[u8],
    certificate_name: Option<&str>,
) -> Result<Credentials, String> {
    if mechanism == "ANONYMOUS" {
        return Ok(Credentials::Anonymous);
    }
    handshake::credentials(mechanism.as_bytes(), response, certificate_name)
        .map_err(|failure| format!("SASL: {:.200}", failure.reason()))
}

/// Returns how many sessions a connection may have.
pub(super) fn sessions_max(settings: &Settings) -> u16 {
    settings.channel_max.min(AMQP10_SESSIONS_MAX)
}

/// Writes `open`. With `is_refused`, Qpid JMS waits for the error of the `close` that follows.
pub(super) fn put_open(settings: &Settings, is_refused: bool, out: &mut Outbound) {
    // The standard advises announcing half of the real time-out.
    let idle_timeout_ms = Some(u32::from(settings.heartbeat_s) * 500).filter(|ms| *ms > 0);
    put_frame(out.buffer(), 0, descriptor::OPEN, |fields| {
        fields.string(NODE).null().uint(settings.frame_max).ushort(sessions_max(settings) - 1);
        fields.optional(idle_timeout_ms, Writer::uint);
        // The locales, and the offered and desired capabilities.
        fields.null().null().symbols(["ANONYMOUS-RELAY", "LINK_PAIR_V1_0"]).null();
        fields.map(|properties| {
            for (name, value) in [
                ("product", PRODUCT),
                ("version", VERSION),
                ("platform", concat!("framegate ", env!("CARGO_PKG_VERSION"))),
                ("node", NODE),
                ("cluster_name", NODE),
            ] {
                properties.symbol(name).string(value);
            }
            if is_refused {
                properties.symbol("amqp:connection-establishment-failed").bool(true);
            }
        });
    });
}
