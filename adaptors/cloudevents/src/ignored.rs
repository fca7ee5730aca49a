//! Warnings about options that are accepted but do not apply to the request that carries them.
//!
//! Examples are `from` on a queue, `filter` on history, and a malformed `emttl` or `expirytime`. The header
//! `ce-datacontenttype`, a webhook's `User-Agent`, and the WebSocket members `since` in `subscribe` and `heartbeat`
//! in `hello` are always ignored.

use framegate_adaptor_api::Warnings;

use crate::codec::Codec;
use crate::source::{Leased, Source};

/// Parameters that select, filter and convert the events of a stream.
const SOURCE: &[&str] = &["topic", "queue", "filter", "accept"];
/// Parameters of a topic subscription without a group.
const BROADCAST: &[&str] =
    &["from", "since", "rewind", "lastEventId", "last-event-id", "last_event_id", "slow", "buffer"];
const GROUP: &[&str] = &["group", "member", "distribution", "from"];

/// Returns whether the parameter `name` has an effect on a stream from `source`.
pub(crate) fn applies_to_source(source: &Source, name: &str) -> bool {
    match source {
        Source::Topics(..) => SOURCE.contains(&name) || BROADCAST.contains(&name),
        Source::Leased(Leased::Group(_)) => SOURCE.contains(&name) || GROUP.contains(&name),
        Source::Leased(Leased::Queue(_)) => matches!(name, "queue" | "accept"),
    }
}

/// Logs one warning for each of `names` that is not used.
pub(crate) fn warn_unused<'a>(
    codec: &Codec,
    names: impl IntoIterator<Item = &'a str>,
    is_used: impl Fn(&str) -> bool,
) {
    for name in names.into_iter().filter(|name| !is_used(name)) {
        codec.warn_ignored(name, "it does not apply to this kind of request or subscription");
    }
}

/// Warns the client of a name that the server does not know. `kind` is `member` or `parameter`.
pub(crate) fn warn_unknown(kind: &str, name: &str, warnings: &mut Warnings) {
    let advice = if name == "cursor" { "; to resume, pass the cursor as 'from'" } else { "" };
    let name: String = name.escape_debug().take(40).collect();
    warnings.push(format_args!("unknown {kind} '{name}' is ignored{advice}"));
}
