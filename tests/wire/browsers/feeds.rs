//! The memory and the positions of topic subscriptions.
