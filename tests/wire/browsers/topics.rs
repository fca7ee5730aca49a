//! One topic per user.
