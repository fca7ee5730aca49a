//! A missing stream is never taken for a first start.
