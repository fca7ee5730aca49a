//! Reads a request body under a size limit, the server's input budget and an idle timeout.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, header};
use bytes::{Bytes, BytesMut};
use http_body::Frame;

use crate::session::budget::{Reservation, SMALL_BYTES_MAX, UnfinishedBudget};

pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How much of a rejected body is read and discarded.
const DRAIN_BYTES_MAX: usize = 8 * 1024 * 1024;
const DRAIN_TIME_MAX: Duration = Duration::from_secs(2);

/// The reason a body could not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The body or its `Content-Length` exceeds the limit.
    #[error("the request body exceeds the limit of {max} bytes")]
    TooLarge {
        /// The bytes announced, or those received until the limit was exceeded. The body may be larger.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// No data arrived for a minute.
    #[error("the request body made no progress")]
    Stalled,
    /// The client aborted the request.
    #[error("the request body was aborted")]
    Broken,
}

/// Reads a body of at most `bytes_max` bytes.
///
/// `Content-Length` is checked first, so a client that waits for `100 Continue` does not send an oversized
/// body. A large body counts towards `budget` until the returned bytes are dropped.
///
/// # Errors
/// Fails if the body is too large, stalls or is aborted.
pub async fn read_body(
    headers: &HeaderMap,
    mut body: Body,
    bytes_max: usize,
    budget: &UnfinishedBudget,
) -> Result<Bytes, BodyError> {
    let announced =
        headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<usize>().ok());
    if let Some(bytes) = announced.filter(|bytes| *bytes > bytes_max) {
        if !headers.contains_key(header::EXPECT) {
            Box::pin(drain(body)).await;
        }
        return Err(BodyError::TooLarge { bytes, max: bytes_max });
    }
    let mut reservation = budget.reservation();
    let mut first = Bytes::new();
    let mut rest = BytesMut::new();
    loop {
        let frame = match next_frame(&mut body, &mut reservation).await? {
            None => break,
            Some(frame) => frame.map_err(|_| BodyError::Broken)?,
        };
        let Ok(data) = frame.into_data() else { continue };
        let bytes = first.len() + rest.len() + data.len();
        if bytes > bytes_max {
            Box::pin(drain(body)).await;
            return Err(BodyError::TooLarge { bytes, max: bytes_max });
        }
        if first.is_empty() && rest.is_empty() {
            first = data;
        } else {
            if rest.is_empty() {
                rest.extend_from_slice(&std::mem::take(&mut first));
            }
            rest.extend_from_slice(&data);
        }
        if bytes <= SMALL_BYTES_MAX && body.is_end_stream() {
            break;
        }
        reservation.set(first.len() + rest.capacity());
    }
    let bytes = if rest.is_empty() { first } else { rest.freeze() };
    if bytes.len() <= SMALL_BYTES_MAX {
        return Ok(bytes);
    }
    Ok(Bytes::from_owner(Charged { bytes, _reservation: reservation }))
}

/// Waits for room in the budget and for the next frame. Only a frame that has yet to arrive needs a timer.
async fn next_frame(
    body: &mut Body,
    reservation: &mut Reservation,
) -> Result<Option<Result<Frame<Bytes>, axum::Error>>, BodyError> {
    let needs_room = reservation.bytes() > SMALL_BYTES_MAX && !body.is_end_stream();
    if !needs_room
        && let Poll::Ready(frame) =
            poll_fn(|context| Poll::Ready(Pin::new(&mut *body).poll_frame(context))).await
    {
        return Ok(frame);
    }
    let progress = async {
        if needs_room {
            let mut wait = None;
            poll_fn(|context| reservation.poll_room(&mut wait, context)).await;
        }
        poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await
    };
    Box::pin(tokio::time::timeout(IDLE_TIMEOUT, progress)).await.map_err(|_| BodyError::Stalled)
}

struct Charged {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Discards input for a limited time. A client that is still sending would otherwise see a reset instead of
/// the error response.
pub(super) async fn drain(mut body: Body) {
    let mut remaining = DRAIN_BYTES_MAX;
    let read = async {
        while let Some(Ok(frame)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            remaining = remaining.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
            if remaining == 0 {
                break;
            }
        }
    };
    let _ = tokio::time::timeout(DRAIN_TIME_MAX, read).await;
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    fn chunks(parts: &[&'static str]) -> Body {
        let parts: Vec<Result<Bytes, std::convert::Infallible>> =
            parts.iter().map(|part| Ok(Bytes::from_static(part.as_bytes()))).collect();
        Body::from_stream(stream::iter(parts))
    }

    #[tokio::test]
    async fn chunks_are_joined_and_the_budget_is_released() {
        let budget = UnfinishedBudget::new(100);
        let read = read_body(&HeaderMap::new(), chunks(&["ab", "", "cd", "e"]), 5, &budget).await;
        assert_eq!(read.unwrap(), "abcde");
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn oversized_body_is_rejected_with_or_without_content_length() {
        let budget = UnfinishedBudget::new(100);
        let read = read_body(&HeaderMap::new(), chunks(&["abc", "def"]), 5, &budget).await;
        assert_eq!(read, Err(BodyError::TooLarge { bytes: 6, max: 5 }));
        assert_eq!(read.unwrap_err().to_string(), "the request body exceeds the limit of 5 bytes");
        let announced = [(header::CONTENT_LENGTH, "7".parse().unwrap())].into_iter().collect();
        let read = read_body(&announced, chunks(&[]), 5, &budget).await;
        assert_eq!(read, Err(BodyError::TooLarge { bytes: 7, max: 5 }));
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_times_out() {
        let budget = UnfinishedBudget::new(100);
        let body = Body::from_stream(stream::pending::<Result<Bytes, std::convert::Infallible>>());
        assert_eq!(read_body(&HeaderMap::new(), body, 5, &budget).await, Err(BodyError::Stalled));
    }
}
