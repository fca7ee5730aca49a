//! Isolation between users and between vhosts.
