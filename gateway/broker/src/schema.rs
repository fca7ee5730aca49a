//! JSON Schemas, which the payloads that clients publish to a topic or queue must match.
//!
//! Start with [`Admin::schemas`](crate::Admin::schemas).

pub use crate::handle::Schemas;
pub use crate::types::schema::Schema;
pub use crate::types::schema::{SchemaCompiler, SchemaCounters, Validator, Violation};
