//! Matches a request against the route table.

use percent_encoding::percent_decode_str;

use super::table::{Action, ROUTES, Route};

/// A matched route and its decoded path parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RouteMatch {
    pub(crate) route: &'static Route,
    pub(crate) params: Vec<(&'static str, String)>,
}

impl RouteMatch {
    /// Returns a path parameter, or an empty string if the route does not have it.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.params.iter().find(|(key, _)| *key == name).map_or("", |(_, text)| text)
    }
}

/// Returns the first matching route. Probes also accept HEAD.
pub(crate) fn find(method: &str, path: &str) -> Option<RouteMatch> {
    let accepts_method = |route: &Route| {
        let is_probe = matches!(route.action, Action::Page(page) if page.is_public());
        route.method == method || is_probe && method == "HEAD"
    };
    ROUTES
        .iter()
        .filter(|route| accepts_method(route))
        .find_map(|route| Some(RouteMatch { route, params: params(route.path, path)? }))
}

/// Extracts the parameters of `path` if it matches `pattern`.
fn params(pattern: &'static str, path: &str) -> Option<Vec<(&'static str, String)>> {
    let mut params = Vec::new();
    let mut parts = path.split('/');
    for segment in pattern.split('/') {
        let part = parts.next()?;
        match segment.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
            Some(_) if part.is_empty() => return None,
            Some(name) => params.push((name, percent_decode_str(part).decode_utf8_lossy().into_owned())),
            None if part == segment => {}
            None => return None,
        }
    }
    parts.next().is_none().then_some(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_is_found_by_its_own_path() {
        for route in ROUTES {
            let path = route.path.replace(['{', '}'], "");
            let matched = find(route.method, &path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!((matched.route.method, matched.route.path), (route.method, route.path));
        }
    }

    /// Collects the method and path of each request in the HTTP recording and in the wire tests' source.
    fn tested_requests() -> Vec<(String, String)> {
        let read = |name: &str| {
            let path = format!("{}/../../tests/{name}", env!("CARGO_MANIFEST_DIR"));
            std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
        };
        let recorded: serde_json::Value =
            serde_json::from_str(&read("vectors/bunqueue/20-http.json")).expect("JSON");
        let mut requests: Vec<(String, String)> = Vec::new();
        for entry in recorded.as_array().expect("a list") {
            let text = |name: &str| entry["request"][name].as_str().expect("a string").to_owned();
            requests.push((text("method"), text("path")));
        }
        for source in
            ["bunqueue/http", "bunqueue/events", "openapi/mod"].map(|name| read(&format!("wire/{name}.rs")))
        {
            let literals: Vec<&str> = source.split('"').skip(1).step_by(2).collect();
            requests.extend(literals.windows(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())));
            // Streams are always opened with GET.
            let streams =
                literals.iter().filter(|path| path.starts_with("/events") || path.starts_with("/ws"));
            requests.extend(streams.map(|path| ("GET".to_owned(), (*path).to_owned())));
        }
        requests
    }

    #[test]
    fn every_route_is_covered_by_a_wire_test() {
        let matched: Vec<RouteMatch> = tested_requests()
            .iter()
            .filter_map(|(method, path)| find(method, path.split('?').next().unwrap_or_default()))
            .collect();
        let is_covered = |route: &&Route| matched.iter().any(|matched| matched.route == *route);
        let missing: Vec<_> = ROUTES.iter().filter(|route| !is_covered(route)).collect();
        assert!(missing.is_empty(), "no wire test requests {missing:?}");
    }

    #[test]
    fn path_parameters_are_decoded_and_required() {
        let matched = find("GET", "/queues/a%20b%2Fc/jobs").expect("a route");
        assert_eq!((matched.route.path, matched.text("queue")), ("/queues/{queue}/jobs", "a b/c"));
        assert_eq!(matched.text("id"), "");
        for (method, path) in [
            ("PATCH", "/queues/q/jobs"),
            ("GET", "/queues//jobs"),
            ("GET", "/queues/q/jobs/"),
            ("GET", "/queues/q/jobs/1/2"),
            ("GET", ""),
            ("GET", "/"),
            ("HEAD", "/queues/q/jobs"),
        ] {
            assert_eq!(find(method, path), None, "{method} {path}");
        }
        assert!(find("HEAD", "/health").is_some());
    }
}
