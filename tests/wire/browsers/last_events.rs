//! Subscriptions that start with the last event of each topic.
