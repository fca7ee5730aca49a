//! Positions and times in history.
