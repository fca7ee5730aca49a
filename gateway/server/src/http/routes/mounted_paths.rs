//! Finds the routes that take requests from another protocol's wildcard route. axum refuses only equal paths.

use axum::Router;

/// Paths with their protocols.
#[derive(Default)]
pub(super) struct MountedPaths(Vec<(&'static str, String)>);

impl MountedPaths {
    pub(super) fn add(&mut self, protocol: &'static str, router: &Router) {
        // A router reveals its paths only in its debug output.
        for path in format!("{router:?}").split('"').filter(|text| text.starts_with('/')) {
            self.0.push((protocol, path.to_owned()));
        }
    }

    /// Describes each path that lies below the wildcard of another protocol.
    pub(super) fn shadowed(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(|(protocol, path)| {
            // A wildcard at the root is a fallback.
            let covers = |other: &str| {
                other.split_once("{*").is_some_and(|(prefix, _)| prefix != "/" && path.starts_with(prefix))
            };
            let (owner, wildcard) =
                self.0.iter().find(|(owner, other)| owner != protocol && covers(other))?;
            Some(format!("the route {path} of '{protocol}' takes precedence over {wildcard} of '{owner}'"))
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::{any, get};

    use super::*;

    #[test]
    fn only_a_path_below_the_wildcard_of_another_protocol_is_reported() {
        let mut paths = MountedPaths::default();
        let bundled = Router::new().route("/v1/{*rest}", any(async || ())).route("/v1/ws", get(async || ()));
        paths.add("bundled", &bundled);
        paths.add("mine", &Router::new().route("/v1/sse", any(async || ())).route("/own", get(async || ())));
        let expected = "the route /v1/sse of 'mine' takes precedence over /v1/{*rest} of 'bundled'";
        assert_eq!(Vec::from_iter(paths.shadowed()), [expected]);
    }
}
