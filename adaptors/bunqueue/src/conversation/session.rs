//! Hello and Ping.

use super::{Call, Conversation};
use crate::clock::now_ms;
use crate::codec::put_texts;
use crate::commands::Refusal;
use crate::job::ms;
use crate::reply::{put_data, put_ok};

/// Clients that declare an older version expect a job's name inside its data.
const PROTOCOL_VERSION: i64 = 3;
const CAPABILITIES: [&str; 2] = ["pipelining", "separate-job-name"];
/// The server identity that clients may check.
const SERVER: &str = "bunqueue";
pub(crate) const VERSION: &str = "2.9.5";

impl Conversation {
    pub(super) fn hello(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let version = call.fields.lenient("protocolVersion");
        self.is_legacy |= version.is_some_and(|version| version < PROTOCOL_VERSION);
        put_ok(call.req_id, call.out, |map| {
            map.int("protocolVersion", PROTOCOL_VERSION);
            put_texts(map.name("capabilities"), CAPABILITIES.into_iter());
            map.text("server", SERVER);
            map.text("version", VERSION);
        });
        Ok(())
    }

    pub(super) fn ping(call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        put_data(call.req_id, call.out, |map| {
            map.bool("pong", true);
            map.int("time", ms(now_ms()));
        });
        Ok(())
    }
}
