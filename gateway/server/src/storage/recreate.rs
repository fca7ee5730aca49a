//! `framegate recreate-shard`: gives up the data of a lost shard, so that the server starts again.

use std::path::PathBuf;

use super::presence::{Loss, Survey, create_shard, purge_advice, record_replacement};
use super::record::{Content, Deployment};
use super::{Location, check};
use crate::config::Flags;
use crate::exit::{Exit, FatalError};
use crate::offline::print_line;
use crate::serve::configuration;
use crate::terminal;

#[derive(Debug, clap::Args)]
pub(crate) struct RecreateShardArgs {
    /// The number of the lost shard.
    shard: u16,
    /// Configuration file (TOML) [default: FRAMEGATE_CONFIG, or ./framegate.toml].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory of the journal.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Accept the log that has taken the shard's place, instead of creating an empty one.
    #[arg(long)]
    keep_replacement: bool,
}

pub(crate) fn recreate_shard(args: &RecreateShardArgs) -> Result<Exit, FatalError> {
    let flags = Flags { data_dir: args.data_dir.clone(), ..Flags::default() };
    let (config, origins) = configuration(args.config.as_deref(), &flags)?;
    check(&config, &origins).map_err(FatalError::usage)?;
    let shard = args.shard;
    let deployment = Deployment::open(&config)?;
    let survey = Survey::take(&config, &deployment)?;
    let location = Location::new(&config, shard)?;
    let refuse = |reason: String| Err(FatalError::usage(format!("cannot recreate shard {shard}: {reason}")));
    match (survey.loss(&config, shard)?, args.keep_replacement) {
        (None, _) if matches!(survey.contents.get(usize::from(shard)), Some(Content::Log(..))) => {
            return refuse(format!("it exists in {location}"));
        }
        (None, _) => return refuse(format!("{deployment} does not record that it has existed")),
        (Some(Loss::Replaced), true) | (Some(Loss::Absent), false) => {}
        (Some(Loss::Replaced), false) => {
            return refuse(format!("{location} holds another log; delete it, or pass --keep-replacement"));
        }
        (Some(_), true) => return refuse(format!("{location} holds no log; omit --keep-replacement")),
        (Some(Loss::Purged(0)), false) => location.erase()?,
        (Some(Loss::Purged(messages)), false) => {
            return refuse(purge_advice(&location, shard, messages));
        }
    }
    create_shard(&config, shard)?;
    record_replacement(&config, shard)?;
    let result = if args.keep_replacement { "continues with the log" } else { "is empty again" };
    print_line(&format!("shard {shard} {result} in {location}"));
    if shard == 0 {
        terminal::warn(
            "the stored users, tokens and vhosts are gone with shard 0. Unless the \
             configuration has credentials or sets auth.require_login, clients on loopback need no login and are \
             administrators. Add a vhost of another shard again to reach its data.",
        );
    }
    Ok(Exit::Success)
}
