//! Tells a lost shard from one that has never existed, so that a loss is never taken for a first start.
//!
//! A shard is recorded once it has a generation, and before it serves a client. A crash during a first start
//! therefore leaves only shards that are intact or not recorded. All functions block.

use std::path::Path;

use framegate_broker::Follower;
use framegate_management::identity::ServedVhosts;
use framegate_storage::{ShardId, StoreError};

use super::record::{Content, Deployment, Generations, Record};
use super::{Location, read_shard, shard_directory, stored_vhosts};
use crate::config::{Backend, Config, SHARDS_MAX};
use crate::exit::FatalError;
use crate::terminal;

/// How a shard was lost.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Loss {
    /// It is missing, or its stream is empty.
    Absent,
    /// Its stream was purged, and has this many messages.
    Purged(u64),
    /// Another log is in its place.
    Replaced,
}

/// The record, and what each shard holds.
#[derive(PartialEq)]
pub(super) struct Survey {
    record: Record,
    /// Covers at least the configured and the recorded shards.
    pub(super) contents: Vec<Content>,
}

impl Survey {
    pub(super) fn take(config: &Config, deployment: &Deployment) -> Result<Self, FatalError> {
        let record = deployment.read()?;
        let known = record.shards.keys().last().map_or(0, |last| last + 1).max(config.shards);
        let mut contents = Vec::new();
        for shard in 0..SHARDS_MAX {
            let content = deployment.content(shard)?;
            // Streams are created in order, and each probe takes a round trip.
            if shard >= known && content == Content::Missing && config.storage.backend == Backend::JetStream {
                break;
            }
            contents.push(content);
        }
        Ok(Self { record, contents })
    }

    /// Takes a survey, and fails if a shard is lost.
    fn take_intact(config: &Config, deployment: &Deployment) -> Result<Self, FatalError> {
        let mut survey = Self::take(config, deployment)?;
        loop {
            let Some(error) = survey.first_loss(config)? else { return Ok(survey) };
            // Another node may be in the middle of a first start. Only two equal surveys show one instant.
            let previous = std::mem::replace(&mut survey, Self::take(config, deployment)?);
            if survey == previous {
                return Err(error);
            }
        }
    }

    fn first_loss(&self, config: &Config) -> Result<Option<FatalError>, FatalError> {
        for shard in (0..).take(self.contents.len()) {
            if let Some(loss) = self.loss(config, shard)? {
                return Ok(Some(refusal(&Location::new(config, shard)?, shard, loss)));
            }
        }
        Ok(None)
    }

    pub(super) fn loss(&self, config: &Config, shard: u16) -> Result<Option<Loss>, FatalError> {
        Ok(match (self.contents.get(usize::from(shard)), self.record.shards.get(&shard)) {
            (Some(Content::Log(Some(found), _)), Some(Some(recorded))) if found != recorded => {
                Some(Loss::Replaced)
            }
            (Some(Content::Log(..)) | None, _) => None,
            (Some(Content::Purged(messages)), _) => Some(Loss::Purged(*messages)),
            (_, Some(_)) => Some(Loss::Absent),
            _ if !self.record.shards.is_empty() || shard >= config.shards => None,
            _ => self.has_traces(config, shard)?.then_some(Loss::Absent),
        })
    }

    /// Returns whether the other shards show that an absent shard has existed. Releases before 0.1.2 kept no
    /// record.
    fn has_traces(&self, config: &Config, shard: u16) -> Result<bool, FatalError> {
        let (earlier, rest) = self.contents.split_at(shard.into());
        // A server creates all shards in order, and then claims shard 0 before the others.
        if shard > 0 && rest.first() == Some(&Content::Unused) {
            return Ok(false);
        }
        if rest.iter().any(|content| matches!(content, Content::Log(..))) {
            return Ok(true);
        }
        let Some(Content::Log(_, digest)) = earlier.first() else { return Ok(false) };
        if *digest == config.placement_digest() {
            return Ok(true);
        }
        // A shard lists the vhosts that were added at run time and placed on it. If no shard lists such a
        // vhost, its shard is gone.
        if !config.placement.values().any(|placed| *placed == shard) {
            return Ok(false);
        }
        let mut unlisted = Vec::new();
        for index in 0..shard {
            let Some(follower) = read_shard(config, index)? else { continue };
            if index == 0 {
                unlisted = stored_vhosts(&follower)?;
                unlisted.retain(|vhost| config.shard_of(vhost) == shard);
            }
            remove_listed(&follower, &mut unlisted)?;
        }
        Ok(!unlisted.is_empty())
    }

    /// Returns the generations of the configured shards that have one.
    fn generations(&self, config: &Config) -> Generations {
        let mut generations = Generations::new();
        for (shard, content) in (0..config.shards).zip(&self.contents) {
            if let Content::Log(Some(generation), _) = content {
                generations.insert(shard, Some(*generation));
            }
        }
        generations
    }
}

fn remove_listed(follower: &Follower, vhosts: &mut Vec<String>) -> Result<(), StoreError> {
    let mut listed = ServedVhosts::replica();
    follower.update_replica(&mut listed)?;
    listed.entries().for_each(|entry| vhosts.retain(|vhost| **vhost != *entry.key));
    Ok(())
}

fn refusal(location: &Location, shard: u16, loss: Loss) -> FatalError {
    let command = format!("framegate recreate-shard {shard}");
    let (state, alternative) = match loss {
        Loss::Absent => ("is missing or empty", format!("create it again without its data with: {command}")),
        Loss::Purged(0) => ("was purged", format!("create it again without its data with: {command}")),
        Loss::Purged(messages) => {
            return FatalError::storage(format!(
                "shard {shard} has existed, but {}",
                purge_advice(location, shard, messages)
            ));
        }
        Loss::Replaced => (
            "holds another log",
            format!("give up its data and keep that log with: {command} --keep-replacement"),
        ),
    };
    FatalError::storage(format!(
        "shard {shard} has existed, but {location} {state}; put the shard back, restore a backup, or \
         {alternative} (see \"Lost shards\" in docs/operations/data.md)"
    ))
}

/// Describes a purged stream that still has messages. No command deletes those, because they may be the only
/// copy of confirmed data.
pub(super) fn purge_advice(location: &Location, shard: u16, messages: u64) -> String {
    format!(
        "{location} was purged, and its remaining messages ({messages}) cannot be replayed; stop every node \
         and delete the stream (nats stream rm), then restore a backup, or create the shard again without its \
         data with: framegate recreate-shard {shard} (see \"Lost shards\" in docs/operations/data.md)"
    )
}

/// Opens the shards' record, unless the backend has none.
fn open(config: &Config) -> Result<Option<Deployment>, FatalError> {
    let has_record = matches!(config.storage.backend, Backend::Journal | Backend::JetStream);
    has_record.then(|| Deployment::open(config)).transpose()
}

/// Fails if a shard that has existed is missing, emptied or replaced. Call it before opening any shard.
pub(crate) fn check_presence(config: &Config) -> Result<(), FatalError> {
    open(config)?.map_or(Ok(()), |deployment| Survey::take_intact(config, &deployment).map(drop))
}

/// Like [`check_presence`], but only warns of a shard that a repair has yet to copy, so that each result of
/// a repair can be verified by itself.
pub(crate) fn inspect_presence(config: &Config) -> Result<(), FatalError> {
    let survey = Survey::take(config, &Deployment::open(config)?)?;
    for shard in (0..).take(survey.contents.len()) {
        let Some(loss) = survey.loss(config, shard)? else { continue };
        let error = refusal(&Location::new(config, shard)?, shard, loss);
        if survey.record.shards.get(&shard) != Some(&None) {
            return Err(error);
        }
        terminal::warn(&error.message);
    }
    Ok(())
}

/// What to do with recorded shards that the configuration no longer has.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Surplus {
    Keep,
    /// For a node that has found them empty, and whose configuration is in force.
    Forget,
}

/// Adds the shards that have a generation to the record. Returns whether a later call has nothing left to do.
pub(crate) fn record_shards(config: &Config, surplus: Surplus) -> Result<bool, FatalError> {
    let Some(deployment) = open(config)? else { return Ok(true) };
    loop {
        let survey = Survey::take_intact(config, &deployment)?;
        let mut shards = survey.record.shards.clone();
        shards.retain(|shard, _| surplus == Surplus::Keep || *shard < config.shards);
        shards.extend(survey.generations(config));
        let is_complete = shards.keys().copied().eq(0..config.shards);
        if survey.record.exists && shards == survey.record.shards {
            return Ok(is_complete);
        }
        match deployment.write(&survey.record, &shards) {
            Ok(true) => return Ok(is_complete),
            Ok(false) => {}
            Err(error @ StoreError::Unavailable { .. }) => return Err(error.into()),
            Err(error) => {
                // A full disk or account must not keep a server from starting and freeing space.
                tracing::warn!("cannot record the shards, so the loss of one may go unnoticed: {error}");
                return Ok(true);
            }
        }
    }
}

/// Records the shards of a migration's target, whose other shards have never existed.
pub(crate) fn record_copies(config: &Config) -> Result<(), FatalError> {
    let deployment = Deployment::open(config)?;
    loop {
        let survey = Survey::take(config, &deployment)?;
        let mut shards = survey.record.shards.clone();
        shards.extend(survey.generations(config));
        match deployment.write(&survey.record, &shards) {
            Ok(false) => {}
            // NATS has no room for the record. The server warns of that at every start.
            Ok(true) | Err(StoreError::Misconfigured { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Accepts the log that `shard` now holds, and leaves the record of the other shards as it is.
pub(crate) fn record_replacement(config: &Config, shard: u16) -> Result<(), FatalError> {
    let deployment = Deployment::open(config)?;
    let Content::Log(generation, _) = deployment.content(shard)? else {
        let location = Location::new(config, shard)?;
        return Err(FatalError::storage(format!("{location} was lost again; check the storage")));
    };
    // Starting a record here would hide the traces of other lost shards.
    change_record(&deployment, &|shards| {
        if !shards.is_empty() {
            shards.insert(shard, generation);
        }
    })
}

/// Allows the selected shards any generation, before a migration replaces their logs.
pub(crate) fn expect_copies(config: &Config, is_selected: &dyn Fn(u16) -> bool) -> Result<(), FatalError> {
    change_record(&Deployment::open(config)?, &|shards| {
        shards
            .iter_mut()
            .filter(|(shard, _)| is_selected(**shard))
            .for_each(|(_, recorded)| *recorded = None);
    })
}

/// Removes the selected shards from the record, after a migration has replaced their logs.
pub(crate) fn forget_shards(config: &Config, is_selected: &dyn Fn(u16) -> bool) -> Result<(), FatalError> {
    change_record(&Deployment::open(config)?, &|shards| shards.retain(|shard, _| !is_selected(*shard)))
}

/// Applies `change` to the record, and writes it if that makes a difference.
fn change_record(deployment: &Deployment, change: &dyn Fn(&mut Generations)) -> Result<(), FatalError> {
    loop {
        let record = deployment.read()?;
        let mut shards = record.shards.clone();
        change(&mut shards);
        if shards == record.shards || deployment.write(&record, &shards)? {
            return Ok(());
        }
    }
}

/// Gives `shard` an empty log if it has none. A stream gets its generation from its first claim.
pub(crate) fn create_shard(config: &Config, shard: u16) -> Result<(), FatalError> {
    let location = Location::new(config, shard)?;
    if matches!(Deployment::open(config)?.content(shard)?, Content::Missing | Content::Unused) {
        let store = location.open("")?;
        if store.ownership().is_some() {
            store.claim(ShardId(0), Box::new(drop))?;
        }
        store.shutdown()?;
    }
    Ok(())
}

/// Erases the stream of `shard` if a purge has left nothing in it, so that it can receive a copy. Refuses a
/// purged stream that has messages.
pub(crate) fn erase_if_purged(config: &Config, shard: u16) -> Result<(), FatalError> {
    let location = Location::new(config, shard)?;
    match Deployment::open(config)?.content(shard)? {
        Content::Purged(0) => Ok(location.erase()?),
        Content::Purged(messages) => Err(FatalError::usage(purge_advice(&location, shard, messages))),
        _ => Ok(()),
    }
}

/// Records in the repaired directory `to` which shards the original has, and returns those besides shard 0.
/// A repair may change their generations.
pub(crate) fn record_repaired(from: &Path, to: &Path) -> Result<Vec<u16>, FatalError> {
    // The record may be damaged too.
    let recorded = Deployment::Directory(from.to_owned()).read().unwrap_or_default().shards;
    let others = (1..SHARDS_MAX).filter(|shard| shard_directory(from, *shard).exists());
    let others: Vec<u16> = others.collect();
    let mut shards = Generations::new();
    shards.extend(recorded.keys().map(|shard| (*shard, None)));
    if recorded.is_empty() && !others.is_empty() {
        shards.extend(others.iter().chain(&[0]).map(|shard| (*shard, None)));
    }
    change_record(&Deployment::Directory(to.to_owned()), &|record| record.clone_from(&shards))?;
    Ok(others)
}
