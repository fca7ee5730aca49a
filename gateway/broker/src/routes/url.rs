//! The URL of a remote broker, which is never printed with its credentials.

use std::fmt;

use serde::{Deserialize, Serialize, Serializer};

use crate::types::route::mask_url;

/// The URL of a remote broker. `Display`, `Debug` and `Serialize` hide its password and omit its query.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct RemoteUrl(String);

impl RemoteUrl {
    /// Wraps a URL. It is validated when its route is added.
    pub fn new(url: impl Into<String>) -> Self {
        Self(url.into())
    }

    /// Returns the URL with its credentials.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the URL with its parameters, none of which is secret in a valid URL, and with `***` for its password.
    #[must_use]
    pub fn without_password(&self) -> String {
        let rest = self.0.rsplit_once('@').map_or(self.0.as_str(), |(_, rest)| rest);
        format!("{self}{}", rest.find('?').map_or("", |start| &rest[start..]))
    }

    /// Returns the host, port and path, which remain when the login or a parameter changes.
    pub(super) fn address(&self) -> &str {
        let rest = self.0.split_once("://").map_or(self.0.as_str(), |(_, rest)| rest);
        let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
        rest.split_once('?').map_or(rest, |(address, _)| address)
    }
}

impl fmt::Display for RemoteUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&mask_url(&self.0))
    }
}

impl fmt::Debug for RemoteUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for RemoteUrl {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_hidden_however_the_url_is_malformed() {
        for (url, shown) in [
            ("x://ann:secret@host:1/v", "x://ann:***@host:1/v"),
            ("x://ann:se@c/r?e://t@host", "x://ann:***@host"),
            ("x://secret@host", "x://***@host"),
            ("ann:secret@host", "ann:***@host"),
            ("ann:se://cret@host", "ann:***@host"),
            ("x://host/v?password=secret", "x://host/v"),
            ("x://ann:secret", "x://ann:***"),
            ("x://[::1]:1/v", "x://[::1]:1/v"),
        ] {
            let url = RemoteUrl::new(url);
            assert_eq!([url.to_string(), format!("{url:?}")], [shown; 2]);
            assert_eq!(serde_json::json!(url), shown);
        }
    }
}
