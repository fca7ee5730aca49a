//! Query strings and `application/x-www-form-urlencoded` bodies.

/// Decoded parameters in their original order. A name may repeat.
///
/// Decoding never fails: as in browsers, invalid UTF-8 is replaced and an invalid escape is kept.
///
/// ```
/// use framegate_adaptor_api::http::Query;
///
/// let query = Query::parse(Some("topic=a%2Fb&topic=x+y&&flag&percent=%2525"));
/// assert_eq!(query.all("topic").collect::<Vec<_>>(), ["a/b", "x y"]);
/// assert_eq!(query.get("flag"), Some(""));
/// assert_eq!(query.get("percent"), Some("%25"));
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Parses the part of a URL after `?`.
    #[must_use]
    pub fn parse(query: Option<&str>) -> Self {
        Self::from_form(query.unwrap_or_default().as_bytes())
    }

    /// Parses a form body.
    #[must_use]
    pub fn from_form(body: &[u8]) -> Self {
        form_urlencoded::parse(body).collect()
    }

    /// Returns the first value of `name`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    /// Like [`Self::get`], but ignores the ASCII case of the name.
    #[must_use]
    pub fn get_ignore_case(&self, name: &str) -> Option<&str> {
        self.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// Iterates over the values of `name`.
    pub fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.iter().filter(move |(key, _)| *key == name).map(|(_, value)| value)
    }

    /// Iterates over all names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> + Clone {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for Query {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        Self(pairs.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
    }
}
