//! Query strings: percent-decoded once. Never looks a name up.

use framegate_adaptor_api::http::KnownParameters;
use framegate_broker::Name;
use percent_encoding::percent_decode_str;

use super::problem::Problem;
use crate::event::Place;

/// The query parameters of all routes.
pub(crate) static PARAMETERS: KnownParameters = KnownParameters::new(
    "cloudevents",
    &[
        "access_token",
        "ack",
        "before",
        "buffer",
        "credit",
        "distribution",
        "errors",
        "event",
        "filter",
        "from",
        "group",
        "last-event-id",
        "last_event_id",
        "lastEventId",
        "lease",
        "limit",
        "max",
        "member",
        "mode",
        "pad",
        "queue",
        "reverse",
        "rewind",
        "since",
        "slow",
        "topic",
        "until",
        "vhost",
        "wait",
    ],
);

/// Parameters of a query string in order; names may repeat.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Query(pub(crate) Vec<(String, String)>);

impl Query {
    /// Parses the text behind `?`. Text that is no UTF-8 is replaced, as browsers do.
    pub(crate) fn parse(text: Option<&str>) -> Self {
        let decode = |part: &str| {
            let spaced = part.replace('+', " ");
            percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
        };
        let pairs = text.unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        Self(
            pairs
                .map(|pair| {
                    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                    (decode(name), decode(value))
                })
                .collect(),
        )
    }

    /// Parameters that do not come from a URL. Those without a value are left out.
    pub(crate) fn of<const N: usize>(pairs: [(&str, Option<String>); N]) -> Self {
        let given = |(name, value): (&str, Option<String>)| value.map(|value| (name.to_owned(), value));
        Self(pairs.into_iter().filter_map(given).collect())
    }

    /// The first value of a name.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    /// Every value of a name.
    pub(crate) fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// The vhost that the request selects instead of the listener's.
    ///
    /// # Errors
    /// 400 for an invalid name.
    pub(crate) fn vhost(&self) -> Result<Option<Name>, Problem> {
        let parse = |text| {
            Name::declared(text)
                .map_err(|error| Problem::at(Place::Query("vhost"), &format!("is invalid: {error}")))
        };
        self.get("vhost").map(parse).transpose()
    }

    /// A number between two bounds, or nothing.
    ///
    /// # Errors
    /// 400 that names the parameter.
    pub(crate) fn number(&self, name: &'static str, from: u64, to: u64) -> Result<Option<u64>, Problem> {
        let Some(text) = self.get(name) else { return Ok(None) };
        match text.parse() {
            Ok(value) if (from..=to).contains(&value) => Ok(Some(value)),
            _ => Err(Problem::at(Place::Query(name), &format!("is not a number from {from} to {to}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_repeat_and_are_decoded_once() {
        let query = Query::parse(Some("topic=a%2Fb&topic=x+y&&flag&e=%2525"));
        assert_eq!(query.all("topic").collect::<Vec<_>>(), ["a/b", "x y"]);
        assert_eq!((query.get("flag"), query.get("e"), query.get("none")), (Some(""), Some("%25"), None));
        assert_eq!(Query::parse(None), Query::default());
    }
}
