//! Compatibility with release 0.1.0.
