//! The client description in the body of `HELLO_REQUEST` and `RECOMMEND_REQUEST`.

use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::session::{Credentials, Secret};
use serde::Deserialize;

use crate::convert::parse_accept;

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct UserAgent {
    pub(crate) host: Option<String>,
    pub(crate) pid: Option<i64>,
    pub(crate) version: Option<String>,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) token: Option<String>,
    pub(crate) group: Option<String>,
    /// `pub` for a producer or `sub` for a consumer.
    pub(crate) purpose: Option<String>,
    /// The maximum number of unacknowledged pushes that the client requests.
    pub(crate) unack: Option<i64>,
    pub(crate) accept: Option<String>,
}

impl UserAgent {
    /// Parses and validates a body. The error is the description to send to the client.
    pub(crate) fn parse(body: &[u8]) -> Result<Self, String> {
        let agent: Option<Self> = match body {
            [] => None,
            body => serde_json::from_slice(body)
                .map_err(|error| format!("client info is not valid JSON: {error}"))?,
        };
        let agent = agent.ok_or("client info cannot be null")?;
        if agent.version.is_none() {
            return Err("client version cannot be null".to_owned());
        }
        match agent.purpose.as_deref() {
            Some("pub" | "sub") => {}
            purpose => {
                let purpose = purpose.unwrap_or("null");
                return Err(format!("client purpose '{purpose}' must be pub or sub"));
            }
        }
        if agent.group().is_empty() {
            return Err("client group cannot be null".to_owned());
        }
        agent.accept()?;
        Ok(agent)
    }

    pub(crate) fn accept(&self) -> Result<Accept, String> {
        parse_accept(self.accept.as_deref())
    }

    /// The producer or consumer group.
    pub(crate) fn group(&self) -> &str {
        self.group.as_deref().unwrap_or_default().trim()
    }

    /// Identifies the client process, which may have several connections.
    pub(crate) fn process(&self) -> String {
        format!("{}|{}|{}", self.group(), self.host.as_deref().unwrap_or_default(), self.pid.unwrap_or(0))
    }

    pub(crate) fn credentials(&self) -> Credentials {
        let non_empty = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        match (non_empty(&self.token), non_empty(&self.username)) {
            (Some(token), _) => Credentials::Token(Secret(token)),
            (None, Some(user)) => {
                Credentials::Password { user, password: Secret(self.password.clone().unwrap_or_default()) }
            }
            (None, None) => Credentials::Anonymous,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_errors_match_apache_eventmesh() {
        let reason = |json: &str| UserAgent::parse(json.as_bytes()).unwrap_err();
        assert_eq!(reason(""), "client info cannot be null");
        assert_eq!(reason("null"), "client info cannot be null");
        assert_eq!(reason(r#"{"purpose":"pub","group":"g"}"#), "client version cannot be null");
        assert_eq!(reason(r#"{"version":"2","purpose":"pub","group":" "}"#), "client group cannot be null");
        assert!(reason(r#"{"version":"2","purpose":"both","group":"g"}"#).contains("'both'"));
        assert!(reason("{").starts_with("client info is not valid JSON"));
    }

    #[test]
    fn token_takes_precedence_over_password() {
        let agent = |extra: &str| {
            let json = format!(r#"{{"version":"2","purpose":"sub","group":"g"{extra}}}"#);
            UserAgent::parse(json.as_bytes()).unwrap().credentials()
        };
        assert_eq!(agent(""), Credentials::Anonymous);
        let password = Credentials::Password { user: "u".to_owned(), password: Secret("p".to_owned()) };
        assert_eq!(agent(r#","username":"u","password":"p""#), password);
        assert_eq!(agent(r#","username":"u","token":"t""#), Credentials::Token(Secret("t".to_owned())));
    }
}
