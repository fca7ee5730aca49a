//! Route tables: path matching, `OPTIONS` and 405 responses.

use std::borrow::Cow;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, Response, header};
use percent_encoding::percent_decode_str;

use super::cors;
use super::input::Route;
use super::problem::Problem;

/// A path and its methods. `{name}` matches one segment. `{*name}` may span several and must be the last
/// parameter.
#[derive(Debug)]
pub(crate) struct Resource<A: 'static> {
    pub(crate) path: &'static str,
    pub(crate) actions: &'static [(&'static str, A)],
}

impl<A: Copy> Resource<A> {
    /// Returns the matching resource and its path parameters, which are still percent-encoded.
    pub(crate) fn find<'p>(table: &'static [Self], path: &'p str) -> Option<(&'static Self, Vec<&'p str>)> {
        let mut params = Vec::new();
        let mut add = |text| params.insert(0, text);
        let resource = table.iter().find(|resource| match_path(resource.path, path, &mut add).is_some())?;
        Some((resource, params))
    }

    /// Like [`Self::find`], but returns only the first parameter, which is empty if there is none.
    pub(crate) fn find_named<'p>(table: &'static [Self], path: &'p str) -> Option<(&'static Self, &'p str)> {
        let mut name = "";
        let mut set = |text| name = text;
        let resource = table.iter().find(|resource| match_path(resource.path, path, &mut set).is_some())?;
        Some((resource, name))
    }

    pub(crate) fn action(&self, method: &Method) -> Option<(A, Route)> {
        let (method, action) = self.actions.iter().find(|(name, _)| *name == method.as_str())?;
        Some((*action, Route { method, path: self.path }))
    }

    /// Iterates over all methods and paths of a table.
    pub(crate) fn routes(table: &'static [Self]) -> impl Iterator<Item = Route> {
        table
            .iter()
            .flat_map(|Self { path, actions }| actions.iter().map(|(method, _)| Route { method, path }))
    }

    /// Returns the value of the `Allow` header.
    fn methods(&self) -> String {
        let names = self.actions.iter().map(|(name, _)| *name);
        names.chain(["OPTIONS"]).collect::<Vec<_>>().join(", ")
    }

    /// Responds to `OPTIONS`, including a CORS preflight.
    pub(crate) fn options(&self, request: &HeaderMap) -> Response<Body> {
        let methods = self.methods();
        let response = cors::preflight(&methods, request).unwrap_or_default();
        allow(&methods, response)
    }

    pub(crate) fn not_allowed(&self) -> Response<Body> {
        let methods = self.methods();
        let error = Problem::new(405, "method_not_allowed", format!("allowed methods: {methods}"));
        allow(&methods, error.response())
    }
}

fn allow(methods: &str, mut response: Response<Body>) -> Response<Body> {
    if let Ok(methods) = HeaderValue::from_str(methods) {
        response.headers_mut().insert(header::ALLOW, methods);
    }
    response
}

/// Matches `path` against `pattern`. On success, passes the path parameters to `found`, from last to first.
fn match_path<'p>(pattern: &str, path: &'p str, found: &mut impl FnMut(&'p str)) -> Option<()> {
    let Some((prefix, rest)) = pattern.split_once('{') else { return (pattern == path).then_some(()) };
    let path = path.strip_prefix(prefix)?;
    let (name, suffix) = rest.split_once('}')?;
    let end = if name.starts_with('*') {
        path.strip_suffix(suffix)?.len()
    } else {
        path.find('/').unwrap_or(path.len())
    };
    let (text, path) = path.split_at_checked(end).filter(|(text, _)| !text.is_empty())?;
    match_path(suffix, path, found)?;
    found(text);
    Some(())
}

/// Percent-decodes a path parameter. Fails with 400 if the result is not UTF-8.
pub(crate) fn decoded(text: &str) -> Result<Cow<'_, str>, Problem> {
    percent_decode_str(text)
        .decode_utf8()
        .map_err(|_| Problem::new(400, "bad_request", "the path is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[Resource<u8>] = &[
        Resource { path: "/v1/topics/{*topic}/events", actions: &[("GET", 1), ("POST", 2)] },
        Resource { path: "/v1/hooks/{id}", actions: &[("DELETE", 3)] },
        Resource { path: "/v1/hooks/{id}/consent/{token}", actions: &[("POST", 4)] },
    ];

    fn find(path: &str) -> Option<(&'static str, Vec<&str>)> {
        Resource::find(TABLE, path).map(|(resource, params)| (resource.path, params))
    }

    #[test]
    fn wildcard_parameters_accept_plain_and_escaped_slashes() {
        for path in ["/v1/topics/a/b/events", "/v1/topics/a%2Fb/events"] {
            let (resource, params) = find(path).unwrap();
            assert_eq!((resource, &*decoded(params[0]).unwrap()), (TABLE[0].path, "a/b"));
        }
        assert_eq!(decoded("a%2525").unwrap(), "a%25");
        assert_eq!(decoded("%FF").unwrap_err().status, 400);
    }

    #[test]
    fn plain_parameters_match_one_segment() {
        assert_eq!(find("/v1/hooks/7"), Some((TABLE[1].path, vec!["7"])));
        assert_eq!(find("/v1/hooks/7/consent/x"), Some((TABLE[2].path, vec!["7", "x"])));
        for path in
            ["/v1/topics/events", "/v1/topics//events", "/v1/hooks/", "/v1/hooks/7/8", "/v1/hooks/7/consent/"]
        {
            assert_eq!(find(path), None, "{path}");
        }
    }

    #[test]
    fn unsupported_method_gets_an_allow_header() {
        let (resource, _) = Resource::find(TABLE, "/v1/topics/t/events").unwrap();
        let action = |method| resource.action(&method).map(|(action, _)| action);
        assert_eq!((action(Method::POST), action(Method::PUT)), (Some(2), None));
        let error = resource.not_allowed();
        assert_eq!(
            (error.status().as_u16(), &error.headers()["allow"]),
            (405, &HeaderValue::from_static("GET, POST, OPTIONS"))
        );
        assert_eq!(resource.options(&HeaderMap::new()).headers()["allow"], "GET, POST, OPTIONS");
    }
}
