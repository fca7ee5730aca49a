//! The shared string type for names and routing keys.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use crate::limits::NAME_BYTES_MAX;
use crate::types::error::BrokerError;

pub(crate) const JOB_QUEUE_NAME_BYTES_MAX: usize = NAME_BYTES_MAX + 1;
/// An empty string in mapped memory. The literal `""` has a dangling pointer, on which the masked load of
/// glibc's AVX-512 `memcmp` takes a slow path, and every publish to the default exchange compares this name.
const EMPTY: &str = "-".split_at(0).0;

/// A reference-counted UTF-8 string of at most 255 bytes, or 256 for a [job queue](Self::job_queue).
///
/// Cloning increments a reference count, and is free for the empty name of the default exchange. Sessions
/// cache the last name they parsed, so repeated publishes do not allocate.
///
/// # Examples
///
/// ```
/// use framegate_broker::Name;
///
/// assert_eq!(Name::new("orders.*")?, "orders.*");
/// assert!(Name::topic("orders.*").is_err());
/// assert!(Name::declared("").is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
pub struct Name(Option<Arc<str>>);

impl Name {
    /// Creates a name from any string, such as a routing key. The string may be empty.
    ///
    /// # Errors
    /// Returns `Invalid` if the string is longer than 255 bytes.
    pub fn new(text: &str) -> Result<Self, BrokerError> {
        if text.len() > NAME_BYTES_MAX {
            return Err(BrokerError::Invalid {
                what: "name",
                value: text.chars().take(40).collect(),
                reason: "is longer than 255 bytes",
            });
        }
        Ok(Self::new_unchecked(text))
    }

    /// Creates the name of a declared object.
    ///
    /// # Errors
    /// Returns `Invalid` if the string is empty, is longer than 255 bytes or contains control characters.
    pub fn declared(text: &str) -> Result<Self, BrokerError> {
        let invalid = |reason| BrokerError::Invalid {
            what: "name",
            value: text.escape_debug().take(80).collect(),
            reason,
        };
        if text.is_empty() {
            return Err(invalid("is empty"));
        }
        if text.chars().any(char::is_control) {
            return Err(invalid("has control characters"));
        }
        Self::new(text)
    }

    /// Creates the name of a job queue, which may be one byte longer than other names.
    ///
    /// # Errors
    /// Returns `Invalid` if the string is empty, is longer than 256 bytes or contains control characters.
    pub fn job_queue(text: &str) -> Result<Self, BrokerError> {
        if text.is_empty() || text.chars().any(char::is_control) {
            Self::declared(text)
        } else {
            Self::stored(text)
        }
    }

    /// Like `new`, but allows 256 bytes, for a stored name that may be that of a job queue.
    pub(crate) fn stored(text: &str) -> Result<Self, BrokerError> {
        if text.len() > JOB_QUEUE_NAME_BYTES_MAX {
            let value = text.chars().take(40).collect();
            return Err(BrokerError::Invalid { what: "name", value, reason: "is longer than 256 bytes" });
        }
        Ok(Self::new_unchecked(text))
    }

    /// Creates a topic name.
    ///
    /// # Errors
    /// Returns `Invalid` if [`declared`](Self::declared) would, or if the string contains `*` or `#`.
    pub fn topic(text: &str) -> Result<Self, BrokerError> {
        if text.contains(['*', '#']) {
            return Err(BrokerError::Invalid {
                what: "topic",
                value: text.chars().take(80).collect(),
                reason: "has a wildcard",
            });
        }
        Self::declared(text)
    }

    /// Creates the name of what a consumer group reads: a topic, or a pattern such as `tenants.*.orders`.
    ///
    /// # Errors
    /// Returns `Invalid` if [`declared`](Self::declared) would, or if a wildcard is only a part of a word.
    pub fn topic_or_pattern(text: &str) -> Result<Self, BrokerError> {
        if text.split('.').any(|word| word.len() > 1 && word.contains(['*', '#'])) {
            return Err(BrokerError::Invalid {
                what: "topic",
                value: text.chars().take(80).collect(),
                reason: "has a wildcard that is not a whole word between dots",
            });
        }
        Self::declared(text)
    }

    /// Creates a name from a string literal.
    ///
    /// # Panics
    /// Panics in debug builds if the string is longer than 255 bytes.
    #[must_use]
    pub fn from_static(text: &'static str) -> Self {
        debug_assert!(text.len() <= NAME_BYTES_MAX);
        Self::new_unchecked(text)
    }

    fn new_unchecked(text: &str) -> Self {
        Self((!text.is_empty()).then(|| Arc::from(text)))
    }

    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or(EMPTY)
    }
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        // Consecutive messages usually share their names.
        std::ptr::eq(self.as_str(), other.as_str()) || self.as_str() == other.as_str()
    }
}

impl Eq for Name {}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl Deref for Name {
    type Target = str;
    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<str> for Name {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl std::borrow::Borrow<str> for Name {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq<str> for Name {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

impl PartialEq<&str> for Name {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}
