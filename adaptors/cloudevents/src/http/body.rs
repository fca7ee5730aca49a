//! Reading of size-limited request bodies.

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::Bytes;
use framegate_adaptor_api::http::{BodyError, read_body};
use framegate_adaptor_api::session::UnfinishedBudget;

use super::problem::Problem;

/// Reads a body. Fails with 413 if it is too large, 408 if it stalls and 400 if it is truncated.
pub(crate) async fn read(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    budget: &UnfinishedBudget,
) -> Result<Bytes, Problem> {
    read_body(headers, body, bytes_max, budget).await.map_err(|error| match error {
        BodyError::TooLarge { .. } => Problem::new(413, "too_large", error.to_string()),
        BodyError::Stalled => Problem::new(408, "timeout", error.to_string()),
        BodyError::Broken => Problem::new(400, "bad_request", error.to_string()),
    })
}
