//! Well-known attribute names and their canonical order. The broker and adaptors implement their semantics.

/// First character of a private attribute's name; see [`Private`](crate::Private).
pub const PRIVATE_PREFIX: char = '~';

/// CloudEvents version, normally `1.0`.
pub const SPECVERSION: &str = "specversion";
/// Event id, unique per source.
pub const ID: &str = "id";
/// Event source, a URI reference.
pub const SOURCE: &str = "source";
/// Event type.
pub const TYPE: &str = "type";
/// Media type of the data.
pub const DATACONTENTTYPE: &str = "datacontenttype";
/// URI of the schema of the data.
pub const DATASCHEMA: &str = "dataschema";
/// Subject; the topic of an EventMesh message.
pub const SUBJECT: &str = "subject";
/// Time of the event, RFC 3339; seconds may be missing in frames of JVM producers.
pub const TIME: &str = "time";

/// Time to live in milliseconds, decimal text, counted from `time`.
pub const EMTTL: &str = "emttl";
/// Links a reply to its request.
pub const EMCORRELATIONID: &str = "emcorrelationid";
/// Reply address.
pub const REPLYTO: &str = "replyto";
/// Partition key for sticky distribution.
pub const PARTITIONKEY: &str = "partitionkey";
/// Tenant id, used for permissions and quotas.
pub const EMTENANTID: &str = "emtenantid";
/// Lower-case hex HMAC-SHA256 over `id|source|type`.
pub const EMSIGNATURE: &str = "emsignature";

/// The content encoding of the data, such as `gzip`.
pub const CONTENTENCODING: &str = "contentencoding";
/// The id of the job that the message was pushed as.
pub const JOBID: &str = "jobid";
/// W3C trace context: the trace and the parent span.
pub const TRACEPARENT: &str = "traceparent";
/// W3C trace context: vendor-specific entries.
pub const TRACESTATE: &str = "tracestate";
/// W3C baggage: an application's entries that travel with a trace.
pub const BAGGAGE: &str = "baggage";

/// The user who published the message. Only the broker sets it; see [`is_user_header`].
pub const FRAMEGATEUSER: &str = "framegateuser";

/// Stream session id, `<workerId>:<32 hex>`.
pub const SID: &str = "sid";
/// Reply address of a stream, `parent#lite`: a topic and one of its EventMesh lite topics (sub-topics).
/// Unlike `replyto`, this name is in camel case.
pub const STREAM_REPLY_TO: &str = "replyTo";
/// Model or capability a stream request asks for.
pub const MODEL: &str = "model";
/// Conversation id of a stream request.
pub const CONV: &str = "conv";
/// Error text of a chunk.
pub const ERR: &str = "err";
/// Chunk type: `text`, `thought`, `tool` or `structured`.
pub const ETYPE: &str = "etype";
/// Chunk metadata, as a flat JSON object.
pub const META: &str = "meta";

/// Offset of the record a message was read from, decimal text. Reserved.
pub const EMMQOFFSET: &str = "emmqoffset";
/// Partition of the record a message was read from, decimal text. Reserved.
pub const EMMQPARTITION: &str = "emmqpartition";
/// Ack key of a storage backend. Reserved.
pub const EMPOPCK: &str = "empopck";
/// The message's original format, such as `meshmessage`. Reserved.
pub const EMORIGIN: &str = "emorigin";

/// CloudEvents context attributes in canonical order; they come first (after a private attribute).
pub const CONTEXT: [&str; 8] = [SPECVERSION, ID, SOURCE, TYPE, DATACONTENTTYPE, DATASCHEMA, SUBJECT, TIME];

/// Framework attributes in canonical order; they come after [`CONTEXT`], and before all others, which keep
/// the order in which they arrived.
pub const FRAMEWORK: [&str; 6] = [EMTTL, EMCORRELATIONID, REPLYTO, PARTITIONKEY, EMTENANTID, EMSIGNATURE];

/// Internal attributes that control acknowledgements and cursors. Clients may not set them.
pub const RESERVED: [&str; 4] = [EMMQOFFSET, EMMQPARTITION, EMPOPCK, EMORIGIN];

/// Returns true if the attribute is stripped from client input: its name starts with `~` or is in
/// [`RESERVED`].
#[inline]
pub fn is_reserved_from_clients(name: &str) -> bool {
    name.starts_with(PRIVATE_PREFIX) || RESERVED.contains(&name)
}

/// Returns whether a consumer could read an attribute or header of this name as [`FRAMEGATEUSER`].
///
/// Conversions between protocols drop case, punctuation and the prefixes of the CloudEvents bindings, so this
/// ignores them too.
#[inline]
pub fn is_user_header(name: &str) -> bool {
    name.len() >= FRAMEGATEUSER.len() && spells(name, FRAMEGATEUSER)
}

/// Returns whether a [`TYPE`] is that of a notice, which consumers expect to come from the server.
#[inline]
pub fn is_notice_type(event_type: &str) -> bool {
    ["framegate.history.", "framegate.presence.", "framegate.webhook."]
        .iter()
        .any(|prefix| event_type.starts_with(prefix))
}

/// The attributes that untrusted readers do not receive. Tracing libraries fill them with a backend's own data.
pub const TRACE_DETAILS: [&str; 2] = [BAGGAGE, TRACESTATE];

/// Like [`is_user_header`], for one of [`TRACE_DETAILS`].
#[inline]
pub fn is_trace_detail(name: &str) -> bool {
    TRACE_DETAILS.iter().any(|detail| name.len() >= detail.len() && spells(name, detail))
}

fn spells(name: &str, attribute: &str) -> bool {
    /// Consumes `word` from the end of `letters`.
    fn strip(letters: &mut impl Iterator<Item = u8>, word: &str) -> bool {
        word.bytes().rev().all(|letter| letters.next() == Some(letter))
    }
    let mut letters =
        name.bytes().rev().filter(u8::is_ascii_alphanumeric).map(|byte| byte.to_ascii_lowercase());
    let mut is_match = strip(&mut letters, attribute);
    while is_match && let Some(last) = letters.clone().next() {
        is_match = strip(&mut letters, if last == b'e' { "ce" } else { "cloudevents" });
    }
    is_match
}

/// Whether the name is one of [`CONTEXT`].
#[inline]
pub(crate) fn is_context(name: &str) -> bool {
    matches!(name, SPECVERSION | ID | SOURCE | TYPE | DATACONTENTTYPE | DATASCHEMA | SUBJECT | TIME)
}

/// Returns the index of `name` in [`FRAMEWORK`], or the length of that list if it is absent.
#[inline]
pub(crate) fn framework_rank(name: &str) -> usize {
    match name {
        EMTTL => 0,
        EMCORRELATIONID => 1,
        REPLYTO => 2,
        PARTITIONKEY => 3,
        EMTENANTID => 4,
        EMSIGNATURE => 5,
        _ => FRAMEWORK.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_private_and_internal_names_are_reserved() {
        for name in ["~", "~amqp", "emmqoffset", "emmqpartition", "empopck", "emorigin"] {
            assert!(is_reserved_from_clients(name), "{name}");
        }
        let allowed =
            CONTEXT.iter().chain(&FRAMEWORK).copied().chain(["", "a~", "EMORIGIN", "emoriginx", "sid"]);
        for name in allowed {
            assert!(!is_reserved_from_clients(name), "{name}");
        }
    }

    #[test]
    fn every_spelling_of_the_user_attribute_is_recognized() {
        for prefix in ["", "ce-", "CE_", "cloudEvents:", "ce-cloudEvents_ce-", "-"] {
            for name in ["framegateuser", "Framegate-User", "frame\u{fffd}gate_user."] {
                assert!(is_user_header(&format!("{prefix}{name}")), "{prefix}{name}");
            }
        }
        for name in ["", "user", "x-framegate-user", "e-framegateuser", "framegateusers", "framegateuser2"] {
            assert!(!is_user_header(name), "{name}");
        }
    }

    #[test]
    fn lookup_functions_match_the_canonical_lists() {
        assert!(CONTEXT.iter().all(|name| is_context(name) && framework_rank(name) == FRAMEWORK.len()));
        for (rank, name) in FRAMEWORK.iter().enumerate() {
            assert!(!is_context(name));
            assert_eq!(framework_rank(name), rank);
        }
        assert!(!is_context("") && !is_context("times"));
    }
}
