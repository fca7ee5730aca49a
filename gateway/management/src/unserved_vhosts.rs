//! Lists and deletes vhosts that hold data but are not served, usually because the configuration has dropped them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use framegate_broker::Name;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::identity::{Change, Vhost};
use crate::{Caller, Error, Management, ShardCall, ShardService, VhostEntry};

/// How long a list waits for the shards. Vhosts must stay manageable while a shard has no owner.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
const DESCRIPTION: &str = "Not served, but still holds data. Add it again or delete it.";

inventory::submit! { ShardService::of::<ListUnserved>() }
inventory::submit! { ShardService::of::<DeleteUnserved>() }

/// Set once a shard has no unserved vhost. It gets none while it runs, so its data need not be scanned again.
#[derive(Default)]
struct ServesAll(AtomicBool);

#[derive(Clone, Serialize, Deserialize)]
struct ListUnserved;

impl ShardCall for ListUnserved {
    const NAME: &'static str = "vhosts.unserved";
    type Output = Vec<VhostEntry>;

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        let serves_all = shard.state().get::<ServesAll>();
        if serves_all.0.load(Ordering::Relaxed) {
            return Ok(Vec::new());
        }
        let names = shard.broker().admin().unserved_vhosts().await?;
        serves_all.0.store(names.is_empty(), Ordering::Relaxed);
        let describe = |name: &Name| {
            let vhost =
                Vhost { name: name.to_string(), description: DESCRIPTION.to_owned(), ..Vhost::default() };
            VhostEntry::new(&vhost, shard.index())
        };
        Ok(names.iter().map(describe).collect())
    }
}

#[derive(Serialize, Deserialize)]
struct DeleteUnserved(String);

impl ShardCall for DeleteUnserved {
    const NAME: &'static str = "vhosts.delete_unserved";
    type Output = ();

    async fn run(self, shard: Management) -> Result<(), Error> {
        let name = Name::new(&self.0)?;
        if shard.broker().has_vhost(&name) {
            return Err(Error::conflict(format!("vhost {:?} was created again during its deletion", self.0)));
        }
        Ok(shard.broker().admin().remove_vhost(&name).await?)
    }
}

impl Caller {
    /// Lists the vhosts that hold data but are not among [`Self::vhosts`]. The list is empty unless the caller is
    /// an administrator and every shard answers.
    pub async fn unserved_vhosts(&self) -> Vec<VhostEntry> {
        let Ok(directory) = self.directory() else { return Vec::new() };
        let Ok(Ok(shards)) = timeout(LIST_TIMEOUT, self.gather(None, ListUnserved)).await else {
            return Vec::new();
        };
        shards.into_iter().flatten().filter(|entry| directory.vhost(&entry.name).is_none()).collect()
    }

    /// Deletes a vhost with its data and the permissions on it, whether or not it is served.
    pub async fn delete_vhost(&self, name: &str) -> Result<(), Error> {
        let delete = Change::DeleteVhost { name: name.to_owned() };
        let Some(entry) = self.unserved_vhosts().await.into_iter().find(|entry| entry.name == name) else {
            return self.change_identity(vec![delete]).await.map(drop);
        };
        // Creating and deleting it in one batch removes the permissions, without ever serving the data.
        let create = Change::PutVhost {
            name: name.to_owned(),
            description: None,
            tags: None,
            default_queue_type: None,
        };
        self.change_identity(vec![create, delete]).await?;
        self.management().shards().call(entry.shard, DeleteUnserved(entry.name)).await
    }
}
