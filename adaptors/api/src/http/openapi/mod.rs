//! A builder for OpenAPI 3.1 documents.
//!
//! Each protocol generates its document from its route table at startup, so the document includes the
//! configured limits.
//!
//! ```
//! use framegate_adaptor_api::openapi::{Document, Operation};
//!
//! let mut document = Document::new("Example", "An example API.");
//! document.add("GET", "/ping", Operation::new("ping", "Check liveness"));
//! assert_eq!(document.json()["paths"]["/ping"]["get"]["operationId"], "ping");
//! ```

mod document;
pub(crate) mod inputs;
mod operation;
mod schemas;
mod shape;

pub use document::{Document, schema};
pub use operation::Operation;
pub use schemas::{closed, list, nullable, number, one_of, or_null, text, time};
