//! Bounds the memory of large HTTP responses across all connections of a server.

use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use framegate_broker::lock::LockExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{HTTP_QUERIES_MAX, HTTP_RESPONSE_BYTES_MAX, LARGE_RESPONSE_BYTES};

/// Limits the queries that are being encoded and the bodies that are being sent. Equal bodies share one copy.
pub(crate) struct ResponseBudget {
    queries: Arc<Semaphore>,
    bodies: Mutex<Vec<Weak<String>>>,
    bytes_max: usize,
}

struct SharedBody(Arc<String>);

impl AsRef<[u8]> for SharedBody {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl Default for ResponseBudget {
    fn default() -> Self {
        Self {
            queries: Arc::new(Semaphore::new(HTTP_QUERIES_MAX)),
            bodies: Mutex::default(),
            bytes_max: HTTP_RESPONSE_BYTES_MAX,
        }
    }
}

impl ResponseBudget {
    /// Waits until another query may load its reply. Release the permit before sending the response.
    pub(super) async fn admit_query(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.queries).acquire_owned().await.ok()
    }

    /// Charges a body to the budget until it is dropped. Returns `None` if it does not fit.
    pub(super) fn share(&self, mut body: String) -> Option<Bytes> {
        if body.len() < LARGE_RESPONSE_BYTES {
            return Some(body.into());
        }
        let mut bodies = self.bodies.locked();
        bodies.retain(|other| other.strong_count() > 0);
        let mut total = body.len();
        for other in bodies.iter().filter_map(Weak::upgrade) {
            if *other == body {
                return Some(Bytes::from_owner(SharedBody(other)));
            }
            total += other.len();
        }
        (total <= self.bytes_max).then(|| {
            body.shrink_to_fit();
            let body = Arc::new(body);
            bodies.push(Arc::downgrade(&body));
            Bytes::from_owner(SharedBody(body))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_bodies_are_shared_and_distinct_ones_are_limited() {
        let budget = ResponseBudget { bytes_max: LARGE_RESPONSE_BYTES, ..ResponseBudget::default() };
        let share = |text: &str| budget.share(text.repeat(LARGE_RESPONSE_BYTES));
        let first = share("a").unwrap();
        let second = share("a").unwrap();
        assert_eq!(first.as_ptr(), second.as_ptr());
        drop(first);
        assert_eq!(share("b"), None);
        assert!(budget.share("small".to_owned()).is_some());
        drop(second);
        assert!(share("b").is_some());
    }
}
