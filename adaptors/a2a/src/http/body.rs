//! Reads request bodies, reporting failures as protocol errors.

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::Bytes;
use framegate_adaptor_api::read_body;
use framegate_adaptor_api::session::UnfinishedBudget;

use crate::jsonrpc::{Fault, FaultKind};

/// Reads a body. Fails if it exceeds `bytes_max`, is truncated or stalls.
pub(crate) async fn read(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    budget: &UnfinishedBudget,
) -> Result<Bytes, Fault> {
    let result = read_body(headers, body, bytes_max, budget).await;
    result.map_err(|error| Fault::new(FaultKind::Request, error.to_string()))
}
