//! RabbitMQ's addresses, whose names and keys are percent-encoded.

use framegate_broker::Name;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::error::{self, Error};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Address {
    /// `/queues/NAME`: a queue or a stream.
    Queue(Name),
    /// A name alone, as JMS sends it. A link declares this queue if it is missing.
    PlainName(Name),
    /// `/exchanges/NAME/KEY`, or `/exchanges/NAME` for the empty key.
    Exchange {
        name: Name,
        key: Name,
    },
    Management,
}

impl Address {
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        let invalid = || {
            let forms = "/queues/NAME, /exchanges/NAME/KEY or a queue's name";
            Error::new(error::INVALID_FIELD, format!("address {text:.100?} is invalid; expected {forms}"))
        };
        let Some(path) = text.strip_prefix('/') else {
            return Name::new(text)
                .ok()
                .filter(|name| !name.is_empty())
                .map(Self::PlainName)
                .ok_or_else(invalid);
        };
        let name = |segment: &str| decode(segment).filter(|name| !name.is_empty()).ok_or_else(invalid);
        let mut segments = path.split('/');
        match [(); 4].map(|()| segments.next()) {
            [Some("queues"), Some(queue), None, _] => Ok(Self::Queue(name(queue)?)),
            [Some("exchanges"), Some(exchange), key, None] => Ok(Self::Exchange {
                name: name(exchange)?,
                key: decode(key.unwrap_or_default()).ok_or_else(invalid)?,
            }),
            [Some("management"), None, ..] => Ok(Self::Management),
            [Some(kind @ ("queue" | "exchange" | "topic" | "amq")), Some(_), ..] => {
                Err(Error::not_implemented(format_args!(
                    "addresses that start with /{kind}/; use /queues/NAME or /exchanges/NAME/KEY"
                )))
            }
            _ => Err(invalid()),
        }
    }
}

pub(super) fn of_queue(name: &str) -> String {
    format!("/queues/{}", encode(name))
}

pub(super) fn encode(text: &str) -> impl std::fmt::Display {
    utf8_percent_encode(text, ESCAPED)
}

/// Returns `None` if the result is not UTF-8, or too long for a name.
pub(super) fn decode(text: &str) -> Option<Name> {
    Name::new(&percent_decode_str(text).decode_utf8().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_decoded_or_refused_by_name() {
        let name = Name::from_static;
        for (text, expected) in [
            ("/queues/a%2Fb%20c", Ok(Address::Queue(name("a/b c")))),
            ("a%20b", Ok(Address::PlainName(name("a%20b")))),
            ("/exchanges/x", Ok(Address::Exchange { name: name("x"), key: name("") })),
            ("/exchanges/x/a.%23", Ok(Address::Exchange { name: name("x"), key: name("a.#") })),
            ("/exchanges//q", Err(error::INVALID_FIELD)),
            ("/queues/a/b", Err(error::INVALID_FIELD)),
            ("/queues/%ff", Err(error::INVALID_FIELD)),
            ("", Err(error::INVALID_FIELD)),
            ("/topic/a", Err(error::NOT_IMPLEMENTED)),
        ] {
            assert_eq!(Address::parse(text).map_err(|error| error.condition), expected, "{text}");
        }
    }
}
