//! Keeps a publish that an alarm blocks, and the commands behind it, so that the connection is still read.
//!
//! The server can then answer PING, and notice that the client has left. Its commands are dropped with it, because it
//! will repeat them on another connection. An ACK waits too: it may depend on the publish before it.

use std::collections::VecDeque;
use std::pin::Pin;

use framegate_adaptor_api::session::Held;
use serde_json::json;

use crate::codec::put_event;
use crate::limits::BLOCKED_BYTES_MAX;
use crate::output::Output;

/// Completes when publishers may continue.
pub(crate) type EndOfAlarm = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A command with a valid envelope.
pub(crate) struct Kept {
    pub(crate) payload: Box<[u8]>,
    /// The number of its line of JSON.
    pub(crate) line: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Blocked {
    pub(crate) commands: VecDeque<Kept>,
    /// `None` after the alarm, while the commands are being started.
    pub(crate) alarm: Option<EndOfAlarm>,
    /// Whether reading has paused for lack of room.
    pub(crate) is_full: bool,
    /// The size of all commands so far. Like `memory`, it is released when the last one has started.
    bytes: usize,
    memory: Held,
}

impl Blocked {
    /// Keeps a command, or returns `false` if there is no room.
    pub(crate) fn push(&mut self, payload: &[u8], line: Option<u64>, out: &Output<'_>) -> bool {
        let bytes = payload.len() + 2 * size_of::<Kept>();
        self.is_full = self.bytes + bytes > BLOCKED_BYTES_MAX || out.hold(&mut self.memory, bytes).is_err();
        if !self.is_full {
            self.bytes += bytes;
            self.commands.push_back(Kept { payload: payload.into(), line });
        }
        !self.is_full
    }
}

/// Writes CONNECTION_BLOCKED or CONNECTION_UNBLOCKED.
pub(crate) fn put_notice(is_blocked: bool, out: &mut Output<'_>) {
    let event = if is_blocked { "CONNECTION_BLOCKED" } else { "CONNECTION_UNBLOCKED" };
    let reason = if is_blocked { "RESOURCES_EXHAUSTED" } else { "RESOURCES_AVAILABLE" };
    put_event(event, out, &json!({"reason": reason}));
}
