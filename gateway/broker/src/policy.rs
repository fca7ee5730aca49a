//! Policies, which change the limits, expiry, dead-lettering and retention of existing and future objects.
//!
//! Start with [`Admin::policies`](crate::Admin::policies).

pub use crate::handle::Policies;
pub use crate::types::policy::{
    Applied, ApplyTo, BACKTRACKING_POLICIES_MAX, DEFINITION_BYTES_MAX, POLICIES_MAX, Policy, PolicyError,
    PolicyKind,
};
