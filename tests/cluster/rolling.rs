//! Changes to a running cluster, one node at a time.
