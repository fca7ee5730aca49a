//! The names that version 0.1.0 used for the OpenAPI builder methods.

use serde_json::Value;

use crate::openapi::{Document, Operation};

impl Document {
    /// The former name of [`Self::error_response`].
    #[deprecated(note = "use `error_response`")]
    #[must_use]
    pub fn refusal(self, name: &str, description: &str, media: &str, schema: Value) -> Self {
        self.error_response(name, description, media, schema)
    }
}

impl Operation {
    /// The former name of [`Self::description`].
    #[deprecated(note = "use `description`")]
    #[must_use]
    pub fn about(self, text: &str) -> Self {
        self.description(text)
    }

    /// The former name of [`Self::unauthenticated`].
    #[deprecated(note = "use `unauthenticated`")]
    #[must_use]
    pub fn open(self) -> Self {
        self.unauthenticated()
    }

    /// The former name of [`Self::required_query`].
    #[deprecated(note = "use `required_query`")]
    #[must_use]
    pub fn needs_query(self, name: &str, description: &str, schema: Value) -> Self {
        self.required_query(name, description, schema)
    }

    /// The former name of [`Self::response`].
    #[deprecated(note = "use `response`")]
    #[must_use]
    pub fn answer<const N: usize>(self, status: u16, description: &str, content: [(&str, Value); N]) -> Self {
        self.response(status, description, content)
    }

    /// The former name of [`Self::response_header`].
    #[deprecated(note = "use `response_header`")]
    #[must_use]
    pub fn answer_header(self, status: u16, name: &str, description: &str, schema: Value) -> Self {
        self.response_header(status, name, description, schema)
    }

    /// The former name of [`Self::error_responses`].
    #[deprecated(note = "use `error_responses`")]
    #[must_use]
    pub fn refusals(self, name: &str, statuses: &[u16]) -> Self {
        self.error_responses(name, statuses)
    }
}
