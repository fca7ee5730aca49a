//! The data directory and the journal.

mod data_directory;
mod group_commit;
