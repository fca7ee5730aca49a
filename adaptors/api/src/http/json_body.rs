//! Reads a JSON body that its route parses into a tree, and charges that tree to the memory budget.

use std::error::Error as _;

use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use framegate_broker::BrokerError;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use http_body_util::LengthLimitError;

use super::body::{BodyError, IDLE_TIMEOUT, drain};
use crate::session::budget::{Hold, UnfinishedBudget};

/// A request body, and a charge for its parsed form. Keep it until the parsed form is dropped.
#[derive(Debug)]
pub struct JsonBody {
    bytes: Bytes,
    _hold: Hold,
}

/// The status and the description of a refused body.
type Refusal = (StatusCode, String);

impl JsonBody {
    /// Reads a body within the listener's size limit. Authorize the request first.
    ///
    /// # Errors
    /// Status 413 if the body or its tree is too large for the server, 503 while other clients hold too much
    /// of `budget`, 408 if the body stalls and 400 if it is aborted or unsafe to parse.
    pub fn read(body: Body, budget: &UnfinishedBudget) -> BoxFuture<'_, Result<Self, Refusal>> {
        Box::pin(async move {
            let mut chunks = body.into_data_stream();
            let mut text = Vec::new();
            let mut hold = budget.hold();
            let stalled = |_| (StatusCode::REQUEST_TIMEOUT, BodyError::Stalled.to_string());
            while let Some(chunk) =
                tokio::time::timeout(IDLE_TIMEOUT, chunks.next()).await.map_err(stalled)?
            {
                text.extend_from_slice(&chunk.map_err(|error| broken(&error))?);
                if let Err(refusal) = charge(&mut hold, text.capacity(), budget) {
                    drop((text, hold));
                    drain(Body::from_stream(chunks)).await;
                    return Err(refusal);
                }
            }
            framegate_broker::json::check(&text)
                .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
            charge(&mut hold, text.capacity() + framegate_broker::json::tree_bytes(&text), budget)?;
            Ok(Self { bytes: text.into(), _hold: hold })
        })
    }

    /// Returns the text.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

fn charge(hold: &mut Hold, bytes: usize, budget: &UnfinishedBudget) -> Result<(), Refusal> {
    hold.grow_to(bytes).map_err(|error: BrokerError| match budget.max() {
        max if bytes > max => {
            let reason = format!("parsing the body needs about {bytes} bytes of memory: the limit is {max}");
            (StatusCode::PAYLOAD_TOO_LARGE, reason)
        }
        _ => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    })
}

fn broken(error: &axum::Error) -> Refusal {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    if causes.any(|cause| cause.is::<LengthLimitError>()) {
        return (StatusCode::PAYLOAD_TOO_LARGE, "the body is larger than http.body_bytes_max".to_owned());
    }
    (StatusCode::BAD_REQUEST, BodyError::Broken.to_string())
}
