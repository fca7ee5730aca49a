//! User names in presence, and join and leave events.
