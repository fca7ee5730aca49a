//! Anonymous read access to chosen topics.
