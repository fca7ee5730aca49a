//! Creates the stream, and checks that the server and an existing stream can hold the log safely.

use framegate_storage::StoreError;
use serde_json::{Value, json};

use crate::Result;
use crate::format::{MESSAGE_BYTES_MAX, subject};
use crate::options::Options;
use crate::stream::{ApiError, POLL_TIMEOUT, STREAM_NOT_FOUND, Stream, TRANSFER_TIMEOUT};

/// The largest message, with room for its NATS headers.
const PAYLOAD_BYTES_MIN: usize = MESSAGE_BYTES_MAX + 1024;

/// Errors that a retry does not fix: JetStream is disabled (10039, 10076), too many streams (10027), an
/// invalid configuration (10052), overlapping subjects (10065), and replicas without a cluster (10074).
const PERMANENT_ERRORS: [u32; 6] = [10039, 10076, 10027, 10052, 10065, 10074];
const MAX_BYTES_REQUIRED: u32 = 10113;
const MAX_BYTES_ABOVE_ACCOUNT_LIMIT: u32 = 10122;

pub(crate) fn check_server(stream: &Stream) -> Result<()> {
    let client = stream.connection.client();
    let info = client.server_info();
    let detail = if !client.is_server_compatible(2, 11, 0) {
        format!("nats-server has version {}, expected 2.11 or later", info.version)
    } else if info.max_payload < PAYLOAD_BYTES_MIN {
        format!("nats-server has max_payload {}, expected at least {PAYLOAD_BYTES_MIN}", info.max_payload)
    } else {
        return Ok(());
    };
    Err(StoreError::Misconfigured { detail })
}

/// Returns whether the stream exists. Fails if its configuration differs, and never changes it.
pub(crate) fn exists(stream: &Stream) -> Result<bool> {
    match stream.call("STREAM.INFO", &json!({}), POLL_TIMEOUT) {
        Ok(info) => match mismatches(&stream.options, &info["config"]).as_slice() {
            [] => {
                warn_of_other_limit(&stream.options, &info["config"]);
                Ok(true)
            }
            found => Err(StoreError::Misconfigured {
                detail: format!("{} has {}", stream.path().display(), found.join("; ")),
            }),
        },
        Err(error) if error.err_code == STREAM_NOT_FOUND => Ok(false),
        Err(error) => Err(classify(stream, "open", &error)),
    }
}

/// The limit of an existing stream is left to the operator, because lowering it can delete data.
fn warn_of_other_limit(options: &Options, config: &Value) {
    let name = options.stream_name();
    let actual = &config["max_bytes"];
    if let Some(wanted) = options.max_bytes.filter(|wanted| actual.as_u64() != Some(*wanted)) {
        tracing::warn!(
            "stream {name} keeps max_bytes {actual}, because the setting applies only to new streams; if the \
             stream holds less than {wanted} bytes, run: nats stream edit {name} --max-bytes {wanted}"
        );
    }
}

pub(crate) fn create(stream: &Stream) -> Result<()> {
    let mut config = required_config(&stream.options);
    if let Some(max_bytes) = stream.options.max_bytes {
        config["max_bytes"] = max_bytes.into();
    }
    stream
        .call("STREAM.CREATE", &config, TRANSFER_TIMEOUT)
        .map_err(|error| creation_error(stream, &error))?;
    tracing::info!(stream = stream.options.stream_name(), "created an empty stream");
    Ok(())
}

fn creation_error(stream: &Stream, error: &ApiError) -> StoreError {
    // NATS reserves `max_bytes`, and reports a lack of space under several codes.
    let is_too_large =
        error.err_code == MAX_BYTES_ABOVE_ACCOUNT_LIMIT || error.description.contains("insufficient storage");
    let advice = match stream.options.max_bytes {
        None if error.err_code == MAX_BYTES_REQUIRED => "set max_bytes".to_owned(),
        Some(max_bytes) if is_too_large => format!("set max_bytes to less than {max_bytes}"),
        _ => return classify(stream, &format!("create {} replicas of", stream.options.replicas), error),
    };
    let detail = format!("cannot create {}: {}; {advice}", stream.path().display(), error.description);
    StoreError::Misconfigured { detail }
}

pub(crate) fn delete(stream: &Stream) -> Result<()> {
    match stream.call("STREAM.DELETE", &json!({}), TRANSFER_TIMEOUT) {
        Err(error) if error.err_code != STREAM_NOT_FOUND => Err(classify(stream, "delete", &error)),
        _ => Ok(()),
    }
}

fn classify(stream: &Stream, action: &str, error: &ApiError) -> StoreError {
    let detail = format!("cannot {action} {}: {}", stream.path().display(), error.description);
    classify_detail(stream, detail, error)
}

/// Returns `Misconfigured` if a retry cannot fix `error`, and otherwise `Unavailable`.
pub(crate) fn classify_detail(stream: &Stream, detail: String, error: &ApiError) -> StoreError {
    if PERMANENT_ERRORS.contains(&error.err_code) {
        return StoreError::Misconfigured { detail };
    }
    match stream.connection.unavailable(detail) {
        // NATS does not answer a forbidden request, and reports it only as text on the connection.
        StoreError::Unavailable { detail } if detail.to_lowercase().contains("permissions violation") => {
            StoreError::Misconfigured { detail }
        }
        error => error,
    }
}

/// Returns the required stream configuration. An operator may also set `max_bytes` and `max_msgs`, because
/// with `discard: new` they reject writes instead of deleting data.
fn required_config(options: &Options) -> Value {
    let subjects = [subject::HEARTBEAT, subject::CLAIM, subject::LOGS, subject::PARTS, subject::SNAPSHOT];
    json!({
        "name": options.stream_name(),
        "subjects": subjects.map(|suffix| options.subject(suffix)),
        "num_replicas": options.replicas,
        "storage": "file",
        "retention": "limits",
        "discard": "new",
        "max_age": 0,
        "max_msgs_per_subject": -1,
        "max_msg_size": -1,
        "allow_rollup_hdrs": true,
        "allow_direct": true,
    })
}

fn mismatches(options: &Options, config: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (key, expected) in required_config(options).as_object().into_iter().flatten() {
        let mut actual = config[key].clone();
        if let Some(list) = actual.as_array_mut() {
            list.sort_by_key(Value::to_string);
        }
        if actual != *expected {
            found.push(format!("{key} {actual}, expected {expected}"));
        }
    }
    for key in ["sealed", "deny_purge", "no_ack", "sources", "subject_transform", "persist_mode", "first_seq"]
    {
        let actual = &config[key];
        if !(actual.is_null() || *actual == json!(false) || actual == "default") {
            found.push(format!("{key} {actual}, expected it to be unset"));
        }
    }
    found
}
