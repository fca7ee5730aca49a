//! Deletes or reports the webhooks, agents and tasks of an account, on every shard.

use std::time::Duration;

use framegate_adaptor_api::Warnings;
use framegate_adaptor_api::internal::{Cleanup, OwnedServices};
use framegate_broker::{Name, Principal};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{Caller, Error, Management, ShardCall, ShardService};

/// How long a shard without an owner may delay a change of users.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a warning for each object that remains.
#[derive(Clone, Serialize, Deserialize)]
struct CleanUp {
    account: Principal,
    cleanup: Cleanup,
}

impl ShardCall for CleanUp {
    const NAME: &'static str = "accounts.clean_up";
    type Output = Vec<String>;

    async fn run(self, shard: Management) -> Result<Vec<String>, Error> {
        let name = self.account.name().as_str();
        let mut warnings = Vec::new();
        for (vhost, service) in shard.state().get::<OwnedServices>().list() {
            let objects = service.clean_up(&self.account, self.cleanup).await;
            for object in objects.ok_or_else(|| Error::unavailable(format!("vhost {vhost} is not ready")))? {
                warnings.push(format!(
                    "{object} in vhost {vhost} stays with the name {name:?}, and is disabled until a new account of that \
                     name enables it; to remove it, delete the account with --purge or ?purge=true"
                ));
            }
        }
        Ok(warnings)
    }
}

inventory::submit! { ShardService::of::<CleanUp>() }

impl Caller {
    /// Applies `cleanup` to the objects of a deleted or new user or token, and warns of those that remain.
    pub async fn clean_up(&self, name: &str, is_token: bool, cleanup: Cleanup) -> Result<Warnings, Error> {
        let directory = self.directory()?;
        let mut warnings = Warnings::default();
        let exists = if is_token { directory.token(name).is_some() } else { directory.user(name).is_some() };
        // An account of the configuration file outlives the stored one that it overrides.
        if exists && cleanup != Cleanup::Nothing {
            return Ok(warnings);
        }
        let kind = if is_token { Principal::TOKEN_ACCOUNT } else { 0 };
        let account = Principal::new(Name::new(name)?, Vec::new(), Vec::new()).with_account(kind);
        if cleanup == Cleanup::Everything {
            self.audit("purge webhooks and agents", None, name);
        }
        let shards = self.management().shards();
        let remaining = timeout(CLEANUP_TIMEOUT, shards.call_all(CleanUp { account, cleanup })).await;
        match remaining.unwrap_or_else(|_| Err(Error::unavailable("a shard did not answer in time"))) {
            Ok(remaining) => remaining.iter().flatten().for_each(|warning| warnings.push(warning)),
            Err(error) if cleanup == Cleanup::Everything => return Err(error),
            Err(error) => warnings.push(format_args!("cannot check what {name:?} owns: {error}")),
        }
        warnings.log(self.management().state());
        Ok(warnings)
    }
}
