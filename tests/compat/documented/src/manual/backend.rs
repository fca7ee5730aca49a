//! The storage backend of docs/guides/plugins.md, which leaves out `MyStore`.

use framegate::store::{StoragePlugin, inventory};

inventory::submit! {
    StoragePlugin::new("mine", |settings| MyStore::open(&settings.options["url"], settings.shard))
        .with_check(|settings| if settings.options.contains_key("url") { Ok(()) } else { Err("url is required".into()) })
}

struct MyStore;

impl MyStore {
    fn open<Shard, Error>(
        _url: &str,
        _shard: Shard,
    ) -> Result<std::sync::Arc<dyn framegate::store::ShardStore>, Error> {
        Ok(std::sync::Arc::new(framegate_storage_memory::MemoryStore::new()))
    }
}

fn assert_conforms(factory: &mut dyn framegate_storage::conformance::Factory) {
    use framegate_storage::conformance::{IDS, failures, run};

    let rows = run(factory);
    assert!(failures(IDS, &factory.backend(), &rows).is_empty());
}
