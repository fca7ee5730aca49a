//! Hello and Ping.

use framegate_adaptor_api::util::now_ms;

use super::Call;
use crate::codec::put_string_array;
use crate::commands::CommandError;
use crate::reply::job::to_i64;
use crate::reply::{put_data, put_ok};

/// The protocol version of this server. Clients that declare an older one expect a job's name inside its
/// data.
const PROTOCOL_VERSION: i64 = 3;
const CAPABILITIES: [&str; 2] = ["pipelining", "separate-job-name"];
/// The server identity that clients may check.
const SERVER: &str = "bunqueue";
/// The bunqueue release that this server is compatible with and reports as its version.
pub(crate) const VERSION: &str = "2.9.22";

pub(super) fn hello(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let version = call.fields.lenient_int("protocolVersion");
    call.codec.is_legacy |= version.is_some_and(|version| version < PROTOCOL_VERSION);
    put_ok(call.req_id, call.out, |map| {
        map.int("protocolVersion", PROTOCOL_VERSION);
        put_string_array(map.name("capabilities"), CAPABILITIES.into_iter());
        map.text("server", SERVER);
        map.text("version", VERSION);
    });
    Ok(())
}

pub(super) fn ping(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    put_data(call.req_id, call.out, |map| {
        map.bool("pong", true);
        map.int("time", to_i64(now_ms()));
    });
    Ok(())
}
