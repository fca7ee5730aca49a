//! Former names of public items.

pub use crate::proxy::StoreProxy as Front;
