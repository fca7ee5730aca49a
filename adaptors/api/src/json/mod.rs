//! JSON helpers for client input.

pub(crate) mod array;
pub(crate) mod compact;
pub(crate) mod object;
pub(crate) mod scan;
pub(crate) mod string;
