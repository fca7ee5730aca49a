//! Keeps the values that a target would refuse or act on, as `x-original-` headers.
//!
//! These are `user-id`, `CC`, `BCC`, `reply-to` and `expiration`. A routing key that is not UTF-8 gets `?`
//! for each invalid byte in a queue of this server, and `x-original-routing-key` has the original. A relay
//! cannot tell an `x-death` that a publisher copied from the broker's own, and continues its counts.

use bytes::BytesMut;
use framegate_broker::ReservedNames;

use crate::adaptor::REPLY_TO;
use crate::codec::{Entry, Properties, Short, Table, TableWriter};
use crate::incoming::{expiration, is_key_list};

/// Replaces the bytes of a name that are not UTF-8 with `?`, which keeps its length and its words. Returns `None` if
/// there are none.
pub(super) fn repair_name(name: &[u8]) -> Option<Vec<u8>> {
    str::from_utf8(name).err()?;
    let mut repaired = Vec::new();
    for chunk in name.utf8_chunks() {
        repaired.extend_from_slice(chunk.valid().as_bytes());
        repaired.resize(repaired.len() + chunk.invalid().len(), b'?');
    }
    Some(repaired)
}

/// Moves what the target would refuse or act on to `x-original-` headers. `user` is the login at a remote
/// broker, and `from_topic` is the key of a message that goes to a topic. Returns `None` if the properties need no
/// change.
pub(super) fn adapt(
    encoded: &[u8],
    user: Option<&str>,
    replaced_key: Option<&[u8]>,
    from_topic: Option<&[u8]>,
) -> Option<BytesMut> {
    let mut properties = Properties::parse(encoded).ok()?;
    let headers = properties.headers.unwrap_or_default();
    let other_user = properties.user_id.take_if(|id| {
        user.is_some_and(|user| id.0 != user.as_bytes())
            || str::from_utf8(id.0).is_ok_and(ReservedNames::is_internal_queue)
    });
    let reply_to = properties.reply_to.take_if(|address| address.0 == REPLY_TO);
    // RabbitMQ derives a longer one than it accepts from the expiry of an MQTT message.
    let ttl = properties.expiration.take_if(|ttl| expiration(*ttl).is_err());
    let new_name = |entry: &Entry<'_>| match entry.key {
        b"CC" if user.is_some() || !is_key_list(&entry.value) => Some("x-original-cc"),
        b"BCC" => Some("x-original-bcc"),
        _ => None,
    };
    let moved = [
        ("x-original-user-id", other_user),
        ("x-original-reply-to", reply_to),
        ("x-original-expiration", ttl),
        ("x-original-routing-key", replaced_key.map(Short)),
        ("framegatefromtopic", from_topic.map(Short)),
    ];
    let mut added: Vec<&str> = headers.iter().filter_map(|entry| new_name(&entry)).collect();
    added.extend(moved.iter().filter_map(|(name, value)| value.map(|_| *name)));
    if added.is_empty() {
        return None;
    }
    added.sort_unstable();
    added.dedup();
    let mut table = BytesMut::new();
    let mut writer = TableWriter::begin(&mut table);
    for (name, value) in moved {
        if let Some(value) = value {
            writer.text(name, value.0);
        }
    }
    for entry in headers.iter() {
        if let Some(name) = new_name(&entry) {
            writer.copy_as(name, &entry);
        } else if !added.iter().any(|name| name.as_bytes() == entry.key) {
            writer.copy(&entry);
        }
    }
    writer.end();
    let headers = Table::parse(table.get(4..)?).ok();
    let mut out = BytesMut::new();
    Properties { headers, ..properties }.put(&mut out);
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Value;

    #[test]
    fn a_key_that_is_not_utf8_keeps_its_words_and_becomes_a_header() {
        let key = b"order.k\xf6ln.\xe2\x82";
        assert_eq!(repair_name("order.köln".as_bytes()), None);
        assert_eq!(repair_name(key).unwrap(), b"order.k?ln.??");
        let adapted = adapt(&[0, 0], None, Some(key), None).unwrap();
        let headers = Properties::parse(&adapted).unwrap().headers.unwrap();
        assert_eq!(headers.get("x-original-routing-key"), Some(Value::Str(key)));
    }

    #[test]
    fn an_expiration_above_ten_years_becomes_a_header() {
        let adapt = |ttl| {
            let mut encoded = BytesMut::new();
            Properties { expiration: Some(Short::text(ttl)), ..Properties::default() }.put(&mut encoded);
            adapt(&encoded, None, None, None)
        };
        assert_eq!(adapt("315360000000"), None);
        let adapted = adapt("315360000001").unwrap();
        let properties = Properties::parse(&adapted).unwrap();
        assert!(properties.expiration.is_none());
        let header = properties.headers.unwrap().get("x-original-expiration");
        assert_eq!(header, Some(Value::Str(b"315360000001")));
    }
}
