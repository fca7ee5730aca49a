//! Checks each request against the OpenAPI document before its handler runs, so that input takes effect or is refused.

use std::sync::LazyLock;

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::Bytes;
use framegate_adaptor_api::internal::Inputs;

use super::problem::Problem;
use super::query::{CURSOR_PARAMETERS, Query};
use super::resource::Resource;
use super::{Context, body, table};
use crate::settings::Settings;
use crate::{openapi, webhook, ws};

/// A method and a path of a route table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
}

/// The settings change the document's descriptions, but no names.
static INPUTS: LazyLock<Vec<(Route, Inputs)>> = LazyLock::new(|| {
    let document = openapi::document(&Settings::default(), false);
    let routes = Resource::routes(table::RESOURCES).chain(Resource::routes(webhook::table::RESOURCES));
    routes.chain([ws::ROUTE]).map(|route| (route, document.inputs(route.method, route.path))).collect()
});

impl Route {
    fn inputs(self) -> Result<&'static Inputs, Problem> {
        let inputs = INPUTS.iter().find(|(route, _)| *route == self).map(|(_, inputs)| inputs);
        inputs.ok_or_else(|| Problem::new(500, "internal", format!("{} is in no route table", self.path)))
    }

    /// Refuses a query parameter that the route does not take.
    pub(crate) fn check_query(self, query: &Query) -> Result<(), Problem> {
        if query.iter().next().is_none() {
            return Ok(());
        }
        let inputs = self.inputs()?;
        // `EventSource` polyfills append the cursor in their own spelling, even to a URL that has one.
        let is_cursor = |name: &str| {
            CURSOR_PARAMETERS.iter().any(|known| known.eq_ignore_ascii_case(name))
                && inputs.takes(CURSOR_PARAMETERS[0])
        };
        inputs.check_query(query.iter().filter(|(name, _)| !is_cursor(name))).map_err(bad_request)
    }

    /// Returns a parameter that the route takes, but that is not among `used`, the ones that apply to this request.
    pub(crate) fn find_other<'a>(self, query: &'a Query, used: &[&str]) -> Option<&'a str> {
        let mut names = query.iter().map(|(name, _)| name);
        names.find(|name| !used.contains(name) && self.inputs().is_ok_and(|inputs| inputs.takes(name)))
    }

    /// Reads a body that holds no events, and refuses a member that the route does not take.
    pub(crate) async fn read_body(
        self,
        context: &Context,
        headers: &HeaderMap,
        body: Body,
        bytes_max: usize,
    ) -> Result<Bytes, Problem> {
        if matches!(self.method, "GET" | "HEAD") {
            return Ok(Bytes::new());
        }
        let bytes = body::read(headers, body, bytes_max, &context.http.budget).await?;
        self.check_body(&bytes)?;
        Ok(bytes)
    }

    /// Refuses the members that the route does not take.
    pub(crate) fn check_body(self, json: &[u8]) -> Result<(), Problem> {
        self.inputs()?.check_body(json).map_err(bad_request)
    }
}

fn bad_request(detail: String) -> Problem {
    Problem::new(400, "bad_request", detail)
}
