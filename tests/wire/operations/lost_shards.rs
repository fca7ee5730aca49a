//! A missing journal is never taken for a first start.
