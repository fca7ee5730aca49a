//! The headers with which a subscription reads a stream.

use framegate_adaptor_api::Egress;
use framegate_adaptor_api::broker::feed::From as Start;
use framegate_adaptor_api::broker::{HeaderValue, Offset};

use crate::codec::{Headers, invalid};

pub(super) const OFFSET: &str = "x-stream-offset";
const FILTER: &str = "x-stream-filter";
const MATCH_UNFILTERED: &str = "x-stream-match-unfiltered";
/// The header of a message that a filter compares.
const FILTER_VALUE: &str = "x-stream-filter-value";
const FILTER_BYTES_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct StreamOptions {
    /// The start position, until the subscription has taken it.
    start: Option<Start>,
    /// The accepted values, separated by commas.
    filter: Option<String>,
    match_unfiltered: bool,
    /// The error if the destination turns out not to be a stream.
    pub(super) needs_stream: Option<String>,
}

impl StreamOptions {
    pub(super) fn parse(headers: &Headers) -> Result<Self, String> {
        let filter = headers.get(FILTER);
        if let Some(filter) = filter.filter(|filter| filter.len() > FILTER_BYTES_MAX) {
            return Err(invalid(FILTER, filter, format_args!("expected at most {FILTER_BYTES_MAX} bytes")));
        }
        let used = [OFFSET, FILTER, MATCH_UNFILTERED].into_iter().find(|name| headers.get(name).is_some());
        Ok(Self {
            start: headers.get(OFFSET).map(parse_start).transpose()?,
            filter: filter.map(str::to_owned),
            match_unfiltered: headers.flag(MATCH_UNFILTERED)?.unwrap_or(false),
            needs_stream: used.map(|name| invalid("header", name, "the destination is not a stream")),
        })
    }

    pub(super) fn take_start(&mut self) -> Start {
        self.start.take().unwrap_or(Start::Latest)
    }

    pub(super) fn matches(&self, message: &Egress<'_>) -> bool {
        let Some(filter) = &self.filter else { return true };
        let mut is_match = None;
        message.headers.read(message.frame, &mut |name, value| {
            if let (FILTER_VALUE, HeaderValue::Text(text)) = (name, value) {
                is_match = Some(filter.split(',').any(|accepted| accepted == &*text));
            }
        });
        is_match.unwrap_or(self.match_unfiltered)
    }
}

fn parse_start(text: &str) -> Result<Start, String> {
    let number = |prefix: &str| text.strip_prefix(prefix)?.parse::<u64>().ok();
    match (text, number("offset="), number("timestamp=")) {
        ("first", ..) => Ok(Start::Earliest),
        ("last", ..) => Ok(Start::Last(1)),
        ("next", ..) => Ok(Start::Latest),
        (_, Some(offset), _) => Ok(Start::Offset(Offset(offset))),
        (.., Some(seconds)) => Ok(Start::Time(seconds.saturating_mul(1000))),
        _ => Err(invalid(OFFSET, text, "expected first, last, next, offset=N or timestamp=SECONDS")),
    }
}
