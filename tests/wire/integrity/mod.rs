//! Damaged data directories, clock steps and cursors.
