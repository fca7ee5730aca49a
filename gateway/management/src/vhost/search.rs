//! Searches the messages of a queue or topic.
//!
//! The shard only hands out small pages, and the caller's task examines them. One call stops after a fixed amount of
//! work, and says where the next one continues.

use framegate_broker::limits::BROWSE_MESSAGES_MAX;
use framegate_broker::{Browsed, HeaderTable, HeaderValue, Name, Offset, Seq};

use super::VhostAdmin;
use crate::{Error, header_json};

/// The messages of one step. Other clients may wait for a step, so it is small: 100 nearly quadruple their p99 latency.
const STEP_MESSAGES: u32 = 8;
/// One call ends once it has examined this many messages, or this many bytes.
const EXAMINED_MESSAGES_MAX: u64 = 10_000;
const EXAMINED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// One call ends once its matches reach this size.
const FOUND_BYTES_MAX: usize = 1024 * 1024;
/// The characters on each side of a match that its excerpt includes.
const CONTEXT_CHARS: usize = 30;

/// Where messages are stored.
#[derive(Debug, Clone)]
pub enum MessageSource {
    /// A queue.
    Queue(Name),
    /// A topic.
    Topic(Name),
}

/// One page of messages.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Found {
    /// The messages, oldest first.
    pub messages: Vec<Browsed>,
    /// After a search, the text around the match in each message.
    pub excerpts: Vec<String>,
    /// The position after which the next page starts, unless this is the last.
    pub next: Option<u64>,
}

impl VhostAdmin {
    /// Reads up to `max` messages after a position. With a `text`, reads only those whose payload, key, attributes or
    /// headers contain it, in any case, or whose position it gives as `#17`. Such a page may be empty although more follow.
    pub async fn find_messages(
        &self,
        source: &MessageSource,
        text: Option<&str>,
        mut after: Option<u64>,
        max: u32,
    ) -> Result<Found, Error> {
        let Some(text) = text else { return self.read_page(source, after, max).await };
        let lowercase = text.to_lowercase();
        let max = max.clamp(1, BROWSE_MESSAGES_MAX) as usize;
        let mut found = Found::default();
        let mut found_bytes = 0;
        let mut examined_bytes = 0;
        for _ in 0..EXAMINED_MESSAGES_MAX / u64::from(STEP_MESSAGES) {
            let page = self.read_page(source, after, STEP_MESSAGES).await?;
            for message in page.messages {
                if found.messages.len() == max || found_bytes >= FOUND_BYTES_MAX {
                    return Ok(Found { next: after, ..found });
                }
                let bytes = message.frame.as_bytes().len();
                after = Some(message.seq.0);
                examined_bytes += bytes;
                if let Some(excerpt) = find(&message, &lowercase, self.client.broker.headers()) {
                    found.excerpts.push(excerpt);
                    found_bytes += bytes;
                    found.messages.push(message);
                }
            }
            found.next = page.next;
            if found.next.is_none() || examined_bytes >= EXAMINED_BYTES_MAX {
                break;
            }
        }
        Ok(found)
    }

    async fn read_page(&self, source: &MessageSource, after: Option<u64>, max: u32) -> Result<Found, Error> {
        let (messages, more) = match source {
            MessageSource::Queue(queue) => self.peek(queue, after.map(Seq), max).await?,
            MessageSource::Topic(topic) => self.peek_topic(topic, after.map(Offset), max).await?,
        };
        let next = messages.last().map(|message| message.seq.0).filter(|_| more);
        Ok(Found { messages, next, ..Found::default() })
    }
}

/// Returns the text around the first match, after the name of its field unless that is the payload.
fn find(message: &Browsed, lowercase: &str, headers: &HeaderTable) -> Option<String> {
    let frame = &message.frame;
    let payload = String::from_utf8_lossy(frame.data());
    if lowercase.strip_prefix('#').and_then(|number| number.parse().ok()) == Some(message.seq.0) {
        return Some(payload.chars().take(2 * CONTEXT_CHARS).collect());
    }
    let in_field = |name: &str, value: &str| Some(format!("{name}: {}", excerpt(value, lowercase)?));
    // Attributes that start with `~` are a protocol's encoding of its headers.
    let mut attributes = frame.attrs().filter(|(name, _)| !name.starts_with('~'));
    let mut found = excerpt(&payload, lowercase)
        .or_else(|| message.envelope.keys.iter().find_map(|key| in_field("key", key)))
        .or_else(|| attributes.find_map(|(name, value)| in_field(name, value)));
    if found.is_none() {
        headers.read_annotated(frame, &message.envelope, &mut |name, value| {
            found = found.take().or_else(|| match &value {
                HeaderValue::Text(value) => in_field(name, value),
                other => in_field(name, &header_json(other).to_string()),
            });
        });
    }
    found
}

fn excerpt(text: &str, lowercase: &str) -> Option<String> {
    let start = text.to_lowercase().find(lowercase)?;
    // A letter's lowercase form may have another length.
    let ends = text.chars().scan(0, |end, letter| {
        *end += letter.to_lowercase().map(char::len_utf8).sum::<usize>();
        Some(*end)
    });
    let before = ends.take_while(|end| *end <= start).count();
    let skipped = before.saturating_sub(CONTEXT_CHARS);
    let mut rest = text.chars().skip(skipped);
    let shown: String =
        rest.by_ref().take(before - skipped + lowercase.chars().count() + CONTEXT_CHARS).collect();
    let [head, tail] = [skipped > 0, rest.next().is_some()].map(|is_cut| if is_cut { "…" } else { "" });
    Some(format!("{head}{shown}{tail}"))
}
