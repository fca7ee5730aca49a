//! Handles STATS, and builds the payloads of AUTH and PING.

use framegate_adaptor_api::session::{Credentials, Login, Secret, Welcome};
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{Query, Reply, Request, Stats};
use serde_json::{Value, json};

use super::Call;
use crate::codec::put_success;
use crate::errors::Failure;
use crate::handler::{Handler, UnexpectedReply};
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::{Key, Payload};

impl Handler {
    pub(super) fn stats(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        self.request(call, Request::Query(Query::Stats), Continuation::Stats);
        Ok(())
    }

    pub(crate) fn stats_reply(
        request_id: &str,
        reply: &Reply,
        out: &mut Output<'_>,
    ) -> Result<(), UnexpectedReply> {
        let Reply::Stats(stats) = reply else { return Err(UnexpectedReply) };
        put_success(request_id, out, &stats_json(stats));
        Ok(())
    }
}

pub(crate) fn stats_json(stats: &Stats) -> Value {
    json!({
        "connections": stats.connections,
        "exchanges": stats.exchanges,
        "queues": stats.queues,
        "consumers": stats.consumers,
        "messages": stats.ready + stats.unacked,
    })
}

/// Reads the login of an AUTH command. Without a name or token it is anonymous, if that is allowed.
///
/// # Errors
/// `VALIDATION_ERROR` if credentials are missing.
pub(crate) fn parse_login(payload: &Payload<'_>, anonymous: bool) -> Result<Login, Failure> {
    let secret = |key| payload.text(key).map(|text| Secret(text.to_owned()));
    let credentials = match (payload.text(Key::Username), secret(Key::Token)) {
        (Some(user), _) => Credentials::Password {
            user: user.to_owned(),
            password: secret(Key::Password).ok_or_else(|| payload.missing(Key::Password))?,
        },
        (None, Some(token)) => Credentials::Token(token),
        (None, None) if anonymous && payload.text(Key::Password).is_none() => Credentials::Anonymous,
        (None, None) => return Err(payload.missing(Key::Username)),
    };
    Ok(Login { credentials, vhost: payload.text(Key::Vhost).map(str::to_owned) })
}

/// The response to AUTH.
pub(crate) fn welcome_json(welcome: &Welcome) -> Value {
    json!({
        "connectionId": format!("c-{}", welcome.connection),
        "serverName": "framegate",
        "protocolVersion": 1,
        "maxFrameSize": PAYLOAD_BYTES_MAX,
    })
}

/// The response to PING.
pub(crate) fn pong_json() -> Value {
    json!({"pong": true, "time": now_ms()})
}
