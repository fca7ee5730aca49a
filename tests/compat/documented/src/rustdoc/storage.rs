//! The rustdoc examples of `framegate_storage`, named after their source files.

#[test]
fn plugin() {
    use std::sync::Arc;

    use framegate_storage::{StoragePlugin, inventory};
    use framegate_storage_memory::MemoryStore;

    inventory::submit! { StoragePlugin::new("scratch", |_| Ok(Arc::new(MemoryStore::new()))) }

    assert!(StoragePlugin::find("scratch").is_some());
}

#[test]
fn store() -> Result<(), impl std::fmt::Debug> {
    use framegate_storage::{Block, BlockFlags, Report, ShardId, ShardStore};

    let store = framegate_storage_memory::MemoryStore::new();
    let (sender, reports) = std::sync::mpsc::channel();
    let claim = store.claim(ShardId(0), Box::new(move |report| drop(sender.send(report))))?;

    let records = vec!["record".into()];
    let flags = BlockFlags::default();
    let block = Block { first: claim.next, count: 1, time_ms: 1, records, sync: true, flags };
    let pos = store.append(&claim, block)?;

    assert!(matches!(reports.recv()?, Report::Durable { .. }));
    assert_eq!(store.read(claim.shard, pos, 1024)?[0].records, "record");
    Ok::<(), Box<dyn std::error::Error>>(())
}
