//! Bodies of the fuzz targets. The wire tests compile them too, to replay the corpus.
//!
//! Each `run` function panics if an invariant is violated. It returns whether the input was accepted, which
//! lets the replay detect seeds that have become invalid.

pub mod codecs;
pub mod expressions;
pub mod gateway;
mod input;
pub mod journal;
pub mod records;
pub mod socket;
