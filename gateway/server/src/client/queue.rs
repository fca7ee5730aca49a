//! `framegate sub --queue` and `--group`: leases no more messages than requested, and acknowledges each only after
//! it has been printed.

use std::time::Duration;

use serde_json::json;
use serde_json::value::RawValue;

use super::api::with_query;
use super::{Api, print_line};
use crate::exit::{Exit, FatalError};
use crate::terminal;

/// Messages per request.
const BATCH_MAX: u64 = 64;
/// Length of one long poll; below the server's default request timeout.
const WAIT_SECONDS: u64 = 20;
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The start of the lease attributes, which the server appends to each event.
const ACK_ID_MEMBER: &str = ",\"framegateackid\":\"";

/// Polls `path`, and prints and acknowledges `count` messages, or runs until it is interrupted.
pub(super) fn consume(api: &Api, path: &str, count: Option<u64>) -> Result<Exit, FatalError> {
    let mut remaining = count.unwrap_or(u64::MAX);
    let mut connected = false;
    while remaining > 0 {
        // The first poll does not wait, so that a wrong address fails immediately instead of being retried.
        let max = remaining.min(BATCH_MAX).to_string();
        let wait = if connected { WAIT_SECONDS } else { 0 }.to_string();
        let result = api.get(&with_query(path, &[("max", Some(&max)), ("wait", Some(&wait))])).call();
        let refused = result.as_ref().is_ok_and(|response| response.status().is_client_error());
        let events: Vec<Box<RawValue>> = match api.read_json(result) {
            Ok(events) => events,
            Err(error) if refused || !connected => return Err(error),
            Err(error) => {
                terminal::report(format_args!("{}; retrying in {RETRY_DELAY:?}", error.message));
                std::thread::park_timeout(RETRY_DELAY);
                continue;
            }
        };
        connected = true;
        remaining = remaining.saturating_sub(events.len() as u64);
        if !events.is_empty() && !print_and_settle(api, &events)? {
            break;
        }
    }
    Ok(Exit::Success)
}

/// Acknowledges the events that could be printed and requeues the rest. Returns whether output is still open.
fn print_and_settle(api: &Api, events: &[Box<RawValue>]) -> Result<bool, FatalError> {
    let mut acks = Vec::new();
    let mut nacks = Vec::new();
    let mut output = Ok(true);
    for event in events {
        let (line, ack_id) = split_ack_id(event.get()).ok_or_else(|| {
            FatalError::failed(format!("{} sent an event without an ack id", api.display_url()))
        })?;
        if output == Ok(true) {
            output = print_line(&line);
        }
        if output == Ok(true) { acks.push(ack_id) } else { nacks.push(ack_id) }
    }
    let request = api.post("/v1/acks");
    let body = json!({"acks": acks, "nacks": nacks}).to_string();
    let failure = match api.read_reply(request.content_type("application/json").send(body)) {
        Ok(receipt) => receipt["unknown"].get(0).map(|_| "their lease expired".to_owned()),
        Err(error) => Some(error.message),
    };
    if let Some(reason) = failure {
        terminal::warn(format_args!("printed messages may be delivered again: {reason}"));
    }
    output
}

/// Splits a leased event into its output line and ack id. Works on the text, so numbers keep every digit.
fn split_ack_id(event: &str) -> Option<(String, &str)> {
    let (members, lease) = event.rsplit_once(ACK_ID_MEMBER)?;
    Some((members.replace(['\r', '\n'], " ") + "}", lease.split_once('"')?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_trailing_lease_attributes_are_removed() {
        let members = r#"{"data":{"n":2.50,"framegateackid":"inner"}"#;
        let event = format!(r#"{members},"framegateackid":"a1","framegateattempt":1}}"#);
        assert_eq!(split_ack_id(&event), Some((format!("{members}}}"), "a1")));
    }
}
