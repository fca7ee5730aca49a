//! Converts a record's key and headers to and from message properties. Each is `name 0x01 value 0x02`.
//!
//! The key and the headers of a record may take 32,000 bytes. System properties other than `TAGS` are refused on
//! sending and hidden on reading.

use std::io::Write;

use bytes::Bytes;
use framegate_engine::{EngineError, Record};
use uuid::Uuid;

/// The maximum size of the encoded properties. It is below RocketMQ's limit of 32,767 bytes, because the
/// broker adds properties without checking that they fit.
pub(crate) const PROPERTIES_BYTES_MAX: usize = 32_000;

const NAME_END: u8 = 1;
const VALUE_END: u8 = 2;
const KEYS: &str = "KEYS";
/// Holds a timestamp that the sender chose. RocketMQ's own is shared by all messages of a batch.
const TIMESTAMP: &str = "framegate-timestamp";

/// The properties that RocketMQ sets or acts on, except `TAGS`, which is an ordinary header.
#[rustfmt::skip]
const SYSTEM_NAMES: &[&str] = &[
    "1ST_POP_TIME", "ARRIVE_TIME", "BORN_TIMESTAMP", "BUYER_ID", "CHECK_IMMUNITY_TIME_IN_SECONDS", "CLUSTER",
    "CONSUME_START_TIME", "CORRECTION_FLAG", "CORRELATION_ID", "DELAY", "DLQ_ORIGIN_MESSAGE_ID",
    "DLQ_ORIGIN_TOPIC", "DUP_INFO", "EXTEND_UNIQ_INFO", "INNER_BASE", "INNER_MULTI_DISPATCH",
    "INNER_MULTI_QUEUE_OFFSET", "INNER_NUM", "INSTANCE_ID", KEYS, "MAX_OFFSET", "MAX_RECONSUME_TIMES",
    "MIN_OFFSET", "MQ2_FLAG", "MSG_REGION", "MSG_TYPE", "ORIGIN_GROUP", "ORIGIN_MESSAGE_ID", "PGROUP",
    "POP_CK", "POP_CK_OFFSET", "PROPERTY_FORWARD_QUEUE_ID", "PUSH_REPLY_TIME", "REAL_QID", "REAL_TOPIC",
    "RECONSUME_TIME", "REDIRECT", "REPLY_TO_CLIENT", "RETRY_TOPIC", "TRACE_CONTEXT", "TRACE_ON",
    "TRANSACTION_CHECK_TIMES", "TRANSFER_FLAG", "TRANS_OFFSET", "TRAN_MSG", "TRAN_PREPARED_QUEUE_OFFSET",
    "TTL", "UNIQ_KEY", "WAIT", "_SYS_MSG_PRIORITY_", "__BORNHOST", "__CRC32#", "__LITE_TOPIC",
    "__SHARDINGKEY", "__STARTDELIVERTIME", "__transactionId__",
];
const SYSTEM_PREFIXES: [&str; 2] = ["TIMER_", "__RMQ."];

fn is_system(name: &str) -> bool {
    SYSTEM_NAMES.contains(&name) || SYSTEM_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

fn is_encodable(text: &[u8]) -> bool {
    str::from_utf8(text).is_ok() && !text.contains(&NAME_END) && !text.contains(&VALUE_END)
}

pub(crate) fn encode(record: &Record) -> Result<Vec<u8>, EngineError> {
    const EXPECTED: &str = "RocketMQ expects UTF-8 without the bytes 0x01 and 0x02";
    let invalid = |reason| Err(EngineError::Invalid(reason));
    let mut output = Vec::new();
    // RocketMQ's clients and tools show this as the message id.
    let _ = write!(output, "UNIQ_KEY\x01{:X}\x02", Uuid::new_v4().simple());
    let mut put = |name: &str, value: &[u8]| {
        for part in [name.as_bytes(), &[NAME_END], value, &[VALUE_END]] {
            output.extend_from_slice(part);
        }
    };
    if let Some(key) = &record.key {
        if !is_encodable(key) {
            return invalid(format!("invalid key {:?}: {EXPECTED}", key.slice(..key.len().min(100))));
        }
        put(KEYS, key);
    }
    if let Some(timestamp_ms) = record.timestamp_ms {
        put(TIMESTAMP, timestamp_ms.to_string().as_bytes());
    }
    for (name, value) in &record.headers {
        if name.is_empty() || name == TIMESTAMP || is_system(name) {
            return invalid(format!("invalid header name {name:?}: it is empty or reserved by RocketMQ"));
        }
        if !is_encodable(name.as_bytes()) || !is_encodable(value) {
            return invalid(format!("invalid header {name:?}: {EXPECTED}"));
        }
        put(name, value);
    }
    if output.len() > PROPERTIES_BYTES_MAX {
        return invalid(format!(
            "the key and headers take {} bytes: RocketMQ expects at most {PROPERTIES_BYTES_MAX}",
            output.len()
        ));
    }
    Ok(output)
}

/// Decodes properties into a record without a value. Like RocketMQ, it ignores a property that has no name
/// or no separator.
pub(crate) fn decode(properties: &Bytes) -> Record {
    let mut record = Record::default();
    for property in properties.split(|byte| *byte == VALUE_END) {
        let Some(end) = property.iter().position(|byte| *byte == NAME_END) else { continue };
        let name = String::from_utf8_lossy(&property[..end]);
        let value = &property[end + 1..];
        if name == KEYS {
            record.key = Some(properties.slice_ref(value));
        } else if name == TIMESTAMP {
            record.timestamp_ms = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        } else if !name.is_empty() && !is_system(&name) {
            record.headers.push((name.into_owned(), properties.slice_ref(value)));
        }
    }
    record
}
