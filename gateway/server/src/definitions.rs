//! Imports the definitions files of the configuration before a node serves clients.
//!
//! The owner of shard 0 imports them, through the reader that an `AdminPlugin` registers. Until it has
//! finished, only the cluster listener accepts connections, and routes only collect their backlogs.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::internal::decode_text;
use framegate_broker::{Name, Principal};
use framegate_management::{AdminPlugin, Error, Management, ShardCall, ShardService};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep, timeout};

use crate::config::Config;
use crate::exit::{Exit, FatalError};
use crate::management::shards;
use crate::node::Node;

/// The user of the import in the log.
const USER: &str = "definitions";
/// Where shard 0 stores the digest of the last import. The key includes the version of its format.
const NAMESPACE: &str = "framegate.definitions";
const DIGEST_KEY: &str = "digest.1";
const FILES_MAX: usize = 10_000;
/// How long an import is repeated while a shard has no owner.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a node of a cluster waits for files that it has imported before.
const REIMPORT_WAIT: Duration = Duration::from_secs(10);

/// The parsed files.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Definitions {
    files: Vec<(String, Value)>,
    digest: Vec<u8>,
    skip_if_unchanged: bool,
    /// Whether other shards can serve while one does not take its part of the import.
    is_clustered: bool,
}

impl Definitions {
    /// Reads the configured file, or the files of the configured directory. Blocks.
    pub(crate) fn read(config: &Config) -> Result<Option<Self>, FatalError> {
        let skip_if_unchanged = config.definitions.skip_if_unchanged;
        let Some(path) = &config.definitions.path else {
            if skip_if_unchanged {
                return Err(FatalError::usage("definitions.skip_if_unchanged needs definitions.path"));
            }
            return Ok(None);
        };
        let invalid = |path: &Path, error: io::Error| {
            FatalError::usage(format!("cannot read the definitions in {}: {error}", path.display()))
        };
        let mut files = Vec::new();
        let mut digest = Sha256::new();
        let mut bytes_left = config.http.body_bytes_max;
        for file in list(path).map_err(|error| invalid(path, error))? {
            let (text, content) = read_file(&file, &mut bytes_left).map_err(|error| invalid(&file, error))?;
            digest.update(Sha256::digest(text));
            files.push((file.display().to_string(), content));
        }
        if files.is_empty() {
            tracing::warn!(path = %path.display(), "the directory of definitions has no files");
        }
        Ok(Some(Self { files, digest: digest.finalize().to_vec(), skip_if_unchanged, is_clustered: false }))
    }

    /// Imports the files on the owner of shard 0, waiting for one if necessary.
    pub(crate) async fn import(mut self, node: &Arc<Node>) -> Result<(), FatalError> {
        self.is_clustered = node.is_clustered();
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            // A local shard is called directly, because a call has a time limit.
            let result = match node.shards.serving(0) {
                Some(shard) => self.clone().run(shard.management().clone()).await,
                None => shards(node).call(0, self.clone()).await,
            };
            let error = match result {
                Ok(is_imported) => {
                    let outcome = if is_imported {
                        "imported the definitions"
                    } else {
                        "the definitions are unchanged"
                    };
                    tracing::info!(files = self.files.len(), "{outcome}");
                    return Ok(());
                }
                Err(error) => error,
            };
            if error.status() != 503 || !node.is_clustered() || Instant::now() >= deadline {
                let exit = if error.status() < 500 { Exit::Usage } else { Exit::Failed };
                return Err(FatalError { exit, message: format!("cannot import the definitions: {error}") });
            }
            tracing::warn!("waiting to import the definitions: {error}");
            sleep(RETRY_DELAY).await;
        }
    }
}

inventory::submit! { ShardService::of::<Definitions>() }

impl ShardCall for Definitions {
    const NAME: &'static str = "definitions.import";
    /// Whether the files were imported, and not skipped.
    type Output = bool;

    async fn run(self, shard: Management) -> Result<bool, Error> {
        let store = shard.broker().kv_store(&Name::default(), NAMESPACE);
        let is_unchanged = store.get(DIGEST_KEY).await?.is_some_and(|digest| digest == self.digest);
        if is_unchanged && self.skip_if_unchanged {
            return Ok(false);
        }
        let caller = shard.caller(Principal::unrestricted(Name::from_static(USER)));
        let import = AdminPlugin::import_definitions(caller, self.files);
        if is_unchanged && self.is_clustered {
            // One shard with a full stream must not keep restarted nodes from serving the others. The import is
            // abandoned, because it would otherwise undo the changes that operators make meanwhile.
            let Ok(result) = timeout(REIMPORT_WAIT, import).await else {
                tracing::warn!(
                    "a shard does not take the unchanged definitions; starting without the rest of them"
                );
                return Ok(false);
            };
            return result.map(|_| true);
        }
        import.await?;
        // Stored last, so that an interrupted import is repeated.
        if !is_unchanged {
            let mut batch = store.batch();
            batch.put(DIGEST_KEY, &self.digest);
            store.commit(&Principal::internal(Name::from_static(USER)), batch).await?;
        }
        Ok(true)
    }
}

/// Lists a directory by name, without subdirectories and hidden entries such as Kubernetes' `..data`.
fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in path.read_dir()? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") && !entry.path().is_dir() {
            files.push(entry.path());
        }
        if files.len() > FILES_MAX {
            return Err(io::Error::other(format!("it has more than {FILES_MAX} files")));
        }
    }
    files.sort();
    Ok(files)
}

fn read_file(path: &Path, bytes_left: &mut usize) -> io::Result<(String, Value)> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take((*bytes_left as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    let too_large = || io::Error::other("the files together are larger than http.body_bytes_max");
    *bytes_left = bytes_left.checked_sub(bytes.len()).ok_or_else(too_large)?;
    let text = decode_text(&bytes)?;
    let content =
        serde_json::from_str(&text).map_err(|error| io::Error::other(format!("invalid JSON: {error}")))?;
    Ok((text, content))
}
