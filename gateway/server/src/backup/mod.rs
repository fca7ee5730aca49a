//! `framegate backup` and `framegate restore`, and the admin route that serves backups.
//!
//! A backup file is the [sections](framegate_broker::backup) of all shards, in order.

mod archive;
mod download;
mod relays;
mod restore;
mod route;

pub(crate) use self::download::{BackupArgs, backup};
pub(crate) use self::restore::{RestoreArgs, restore};

/// Makes the directory entry of `path` durable.
fn sync_parent(path: &std::path::Path) -> std::io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    std::fs::File::open(parent.unwrap_or(".".as_ref()))?.sync_all()
}
