//! `framegate migrate`: copies all shards or one to other storage, or one vhost to another shard.
//!
//! Every check precedes the first write. All targets are marked unfinished before any is filled, and are
//! committed only after all are verified, so a server never starts on a partial copy.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use framegate_broker::Name;
use framegate_broker::migrate::{Migration, MigrationError, Progress, VerifiedCopy};
use framegate_storage::{Epoch, LogStatus, ShardId, ShardStore, StoreError};
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};

use crate::cli::MigrateArgs;
use crate::config::{Backend, Config, Flags, Origins};
use crate::exit::{Exit, FatalError};
use crate::offline::print_line;
use crate::serve::configuration;
use crate::startup::{Components, Setup};
use crate::storage::{self, Location};
use crate::terminal;

const PROGRESS_TEMPLATE: &str = "{prefix} {msg:9} [{wide_bar}] {bytes}/{total_bytes} {bytes_per_sec} {eta}";

/// A shard to copy from.
struct Source {
    shard: u16,
    location: Location,
    store: Arc<dyn ShardStore>,
    /// The vhosts that have data in it.
    vhosts: Vec<Name>,
    /// The last write to a shared store. Such a store cannot be locked, so this detects later writes.
    tail: Option<(Epoch, u64)>,
}

/// What a target shard receives.
struct Transfer<'a> {
    source: &'a Source,
    vhosts: Vec<Name>,
}

pub(crate) fn migrate(args: &MigrateArgs) -> Result<Exit, FatalError> {
    let vhost = args.vhost.as_deref();
    let (from, _) = load_config(&args.from)?;
    let (target, origins) = load_config(&args.to)?;
    storage::check_presence(&from)?;
    let stored = storage::read_shard(&from, 0)?.map(|follower| storage::stored_vhosts(&follower));
    let stored = stored.transpose()?.unwrap_or_default();
    let [from, to] = [&from, &target].map(|config| storage::with_vhosts(config, &stored));
    if let Some(vhost) = vhost {
        check_vhost(vhost, &from, &args.from)?;
        check_vhost(vhost, &to, &args.to)?;
        // One vhost cannot replace a lost shard.
        storage::check_presence(&to)?;
    }
    if vhost.is_none() {
        storage::check_shard_count(&from)?;
    }
    if let Some(shard) = args.shard {
        check_shard(shard, &from, &args.from)?;
        check_shard(shard, &to, &args.to)?;
    }
    let mut sources = Vec::new();
    for shard in (0..from.shards).filter(|shard| is_selected(args, &from, *shard)) {
        sources.extend(open_source(&from, shard)?);
    }
    let transfers = plan(&sources, &from, &to, args)?;
    let is_target = |shard| is_selected(args, &to, shard);
    let mut targets = Vec::new();
    for shard in (0..to.shards).filter(|shard| is_target(*shard)) {
        let location = Location::new(&to, shard)?;
        storage::erase_if_purged(&to, shard)?;
        let has_log = check_target(&location, shard, &sources)?;
        targets.extend(transfers.get(&shard).map(|transfer| (shard, location, has_log, transfer)));
    }

    storage::expect_copies(&to, &is_target)?;
    // Create the shards that receive nothing too, or they would look lost next to those that do. A journal's
    // shard 0 is the data directory, in which the record is enough. With --shard, the others may really be lost.
    for shard in u16::from(to.storage.backend == Backend::Journal)..to.shards {
        if args.shard.is_none() && !transfers.contains_key(&shard) {
            storage::create_shard(&to, shard)?;
        }
    }
    let mut migrations = Vec::new();
    for (_, location, has_log, transfer) in &targets {
        if *has_log {
            location.erase()?;
        }
        let source = Arc::clone(&transfer.source.store);
        migrations.push(Migration::begin(source, location.open("")?).map_err(failure)?);
    }
    let mut copies = Vec::new();
    for ((shard, location, _, transfer), migration) in targets.iter().zip(migrations) {
        print_line(&format!("shard {shard}: copying {} to {location}", transfer.source.location));
        copies.push(copy(migration, *shard, transfer)?);
    }
    for source in &sources {
        if tail(&*source.store)? != source.tail {
            return Err(source.location.in_use("a node that started during the migration"));
        }
    }
    copies.into_iter().try_for_each(VerifiedCopy::commit).map_err(|error| failure(error.into()))?;
    if let Some(shard) = args.shard {
        storage::record_replacement(&to, shard)?;
    } else {
        storage::forget_shards(&to, &is_target)?;
        // A vhost that moves within its storage stays in the old shard until the first start, so the operator can
        // still go back by deleting the copy.
        if !Location::new(&from, 0)?.is_same(&Location::new(&to, 0)?) {
            storage::record_copies(&target)?;
        }
    }
    check_result(target, &origins, vhost, &args.to)?;
    print_line(&format!("migration complete; start with: framegate --config {}", args.to.display()));
    Ok(Exit::Success)
}

fn load_config(file: &Path) -> Result<(Config, Origins), FatalError> {
    let (config, origins) = configuration(Some(file), &Flags::default())?;
    storage::check(&config, &origins).map_err(FatalError::usage)?;
    // Refuses a backend that cannot be accessed offline.
    Location::new(&config, 0)?;
    Ok((config, origins))
}

fn check_vhost(vhost: &str, config: &Config, file: &Path) -> Result<(), FatalError> {
    if config.vhosts.iter().any(|known| known == vhost) {
        return Ok(());
    }
    Err(FatalError::usage(format!(
        "invalid --vhost {vhost:?}: expected one of the vhosts that are stored or listed in {}: {:?}",
        file.display(),
        config.vhosts
    )))
}

fn check_shard(shard: u16, config: &Config, file: &Path) -> Result<(), FatalError> {
    if shard < config.shards {
        return Ok(());
    }
    Err(FatalError::usage(format!(
        "invalid --shard {shard}: expected less than shards = {} of {}",
        config.shards,
        file.display()
    )))
}

/// Fails unless a server starts on the result.
fn check_result(
    config: Config,
    origins: &Origins,
    vhost: Option<&str>,
    file: &Path,
) -> Result<(), FatalError> {
    let file = file.display();
    let served = storage::check_startup(&config).map_err(|FatalError { exit, message }| FatalError {
        exit,
        message: format!("the data is copied, but a server would not start with {file} yet: {message}"),
    })?;
    if let Some(vhost) = vhost.filter(|vhost| !served.vhosts.iter().any(|known| known == vhost)) {
        terminal::warn(format_args!(
            "the target does not have the vhost {vhost:?}; add it to reach the data"
        ));
    }
    // Only a warning, because the server may have secrets and certificates that this command cannot read.
    if let Err(error) = Setup::new(config, origins, Components::default()) {
        terminal::warn(format_args!("{file} does not pass framegate --check here: {}", error.message));
    }
    Ok(())
}

/// Returns whether `--shard` and `--vhost` include this shard of `config`.
fn is_selected(args: &MigrateArgs, config: &Config, shard: u16) -> bool {
    args.shard.is_none_or(|only| only == shard)
        && args.vhost.as_deref().is_none_or(|vhost| config.shard_of(vhost) == shard)
}

/// Names the content of a shard in an error. The empty name is internal, and holds the stored users.
fn describe(vhosts: &[Name]) -> String {
    match vhosts.iter().find(|vhost| !vhost.is_empty()) {
        Some(vhost) => format!("vhost \"{vhost}\""),
        None => "the stored users and vhosts".to_owned(),
    }
}

/// Returns the epoch and position of the last write to a shared store, or `None` for any other store.
fn tail(store: &dyn ShardStore) -> Result<Option<(Epoch, u64)>, StoreError> {
    let owner = store.ownership().map(|ownership| ownership.owner(ShardId(0))).transpose()?;
    Ok(owner.map(|owner| (owner.epoch, owner.tail)))
}

fn open_source(config: &Config, shard: u16) -> Result<Option<Source>, FatalError> {
    let location = Location::new(config, shard)?;
    let Some(store) = location.open_read_only(true)? else { return Ok(None) };
    if store.status(ShardId(0))? == LogStatus::Unfinished {
        return Err(location.unfinished());
    }
    let tail = tail(&*store)?;
    let Some(mut follower) = storage::replay(Arc::clone(&store))? else { return Ok(None) };
    storage::check_placement(config, shard, &mut follower)?;
    Ok(Some(Source { shard, location, store, vhosts: follower.stored_vhosts(), tail }))
}

/// Assigns a source to each target shard. A source can be split, but two logs cannot be merged, because
/// their LSNs and queue ids overlap.
fn plan<'a>(
    sources: &'a [Source],
    from: &Config,
    to: &Config,
    args: &MigrateArgs,
) -> Result<BTreeMap<u16, Transfer<'a>>, FatalError> {
    let only = args.vhost.as_deref();
    let mut transfers = BTreeMap::new();
    for source in sources {
        for vhost in source.vhosts.iter().filter(|vhost| only.is_none_or(|only| **vhost == only)) {
            // Beyond shard 0, the empty name only lists the shard's vhosts, which the server does again.
            if vhost.is_empty() && source.shard > 0 {
                continue;
            }
            let is_in = |config: &Config| config.vhosts.contains(&vhost.to_string());
            // Skip the stale data that an earlier migration of this vhost left behind.
            if is_in(from) && from.shard_of(vhost) != source.shard {
                continue;
            }
            // Data of an unconfigured vhost is kept, as a server keeps it.
            let is_placed = is_in(to) || to.placement.contains_key(vhost.as_str());
            let shard = if is_placed { to.shard_of(vhost) } else { source.shard.min(to.shards - 1) };
            if args.shard.is_some_and(|selected| selected != shard) {
                return Err(FatalError::usage(format!(
                    "cannot copy shard {} alone: {} places its vhost \"{vhost}\" on shard {shard}; use the same \
                     [placement] in both files",
                    source.shard,
                    args.to.display()
                )));
            }
            let transfer = transfers.entry(shard).or_insert(Transfer { source, vhosts: Vec::new() });
            if transfer.source.shard != source.shard {
                return Err(FatalError::usage(format!(
                    "cannot merge {} of shard {} and vhost \"{vhost}\" of shard {} into shard {shard}; \
                     place them on different shards",
                    describe(&transfer.vhosts),
                    transfer.source.shard,
                    source.shard
                )));
            }
            transfer.vhosts.push(vhost.clone());
        }
    }
    // Copy logs without data too, because a server refuses to start on an empty stream if a journal exists.
    for source in sources.iter().filter(|source| only.is_none() && source.shard < to.shards) {
        transfers.entry(source.shard).or_insert(Transfer { source, vhosts: Vec::new() });
    }
    if transfers.is_empty() {
        let location =
            Location::new(from, only.map_or(args.shard.unwrap_or(0), |vhost| from.shard_of(vhost)))?;
        let scope = only.map(|vhost| format!(" of vhost {vhost:?}")).unwrap_or_default();
        return Err(FatalError::usage(format!("nothing to migrate: {location} holds no data{scope}")));
    }
    Ok(transfers)
}

/// Refuses a target that is in use or holds data. Returns whether it has a log to erase first: that of an
/// interrupted migration, or of a shard without any vhost data.
fn check_target(location: &Location, shard: u16, sources: &[Source]) -> Result<bool, FatalError> {
    if sources.iter().any(|source| source.location.is_same(location)) {
        return Err(FatalError::usage(format!(
            "{location} is both the source and the target; to move a vhost, change its [placement] and pass \
             --vhost (FRAMEGATE_* variables override both files)"
        )));
    }
    let Some(store) = location.open_read_only(true)? else { return Ok(false) };
    let has_log = store.status(ShardId(0))? != LogStatus::Empty;
    let vhosts = storage::replay(store)?.map(|follower| storage::vhosts_with_data(&follower, shard));
    match vhosts.filter(|vhosts| !vhosts.is_empty()) {
        Some(vhosts) => Err(FatalError::usage(format!(
            "{location} already holds data of {}; choose an empty target",
            describe(&vhosts)
        ))),
        None => Ok(has_log),
    }
}

/// The progress bar of one shard. It is drawn only on a terminal, and cleared when it is dropped.
pub(crate) struct CopyProgress {
    bar: ProgressBar,
    verifying: Option<bool>,
}

impl CopyProgress {
    pub(crate) fn new(shard: u16) -> Self {
        let style =
            ProgressStyle::with_template(PROGRESS_TEMPLATE).unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = ProgressBar::no_length()
            .with_style(style.progress_chars("=> "))
            .with_prefix(format!("shard {shard}:"))
            .with_finish(ProgressFinish::AndClear);
        Self { bar, verifying: None }
    }

    pub(crate) fn update(&mut self, progress: Progress) {
        if self.verifying.replace(progress.verifying) != Some(progress.verifying) {
            self.bar.set_length(progress.total_bytes);
            self.bar.set_message(if progress.verifying { "verifying" } else { "copying" });
            self.bar.reset();
        }
        self.bar.set_position(progress.bytes);
    }
}

/// Copies and verifies one shard.
fn copy(migration: Migration, shard: u16, transfer: &Transfer<'_>) -> Result<VerifiedCopy, FatalError> {
    let mut excluded = transfer.source.vhosts.clone();
    // A shard that keeps its number also keeps its list of vhosts, from which it completes their deletions.
    let keeps_list = shard > 0 && shard == transfer.source.shard;
    excluded.retain(|vhost| !(transfer.vhosts.contains(vhost) || keeps_list && vhost.is_empty()));
    let mut bar = CopyProgress::new(shard);
    let copy = migration.copy(&excluded, &mut |progress| bar.update(progress)).map_err(failure)?;
    drop(bar);
    print_line(&format!(
        "shard {shard}: copied and verified {} messages ({})",
        copy.messages,
        HumanBytes(copy.bytes)
    ));
    if copy.discarded > 0 {
        print_line(&format!("shard {shard}: left out {} bodies that a repair had discarded", copy.discarded));
    }
    Ok(copy)
}

fn failure(error: MigrationError) -> FatalError {
    FatalError::storage(format!(
        "{error}; the source is unchanged: fix the cause and run framegate migrate again"
    ))
}
