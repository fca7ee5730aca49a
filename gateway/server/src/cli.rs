//! The command line, with the arguments of the commands that run locally. [`ClientCommand`] has the others.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::client::{ClientCommand, HashPasswordArgs, RabbitArgs};
pub(crate) use crate::client::{Target, VhostTarget};
use crate::config::{Flags, LogLevel};

/// A message broker whose queues, topics and jobs are shared by many protocols.
///
/// Without a command, it runs the server on loopback and stores its data in ./framegate-data.
#[derive(Debug, Parser)]
#[command(name = "framegate", version, args_conflicts_with_subcommands = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) serve: ServeArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run the broker (the default).
    Serve(ServeArgs),
    #[command(flatten)]
    Client(Box<ClientCommand>),
    /// Save a verified backup of a running server to a file.
    Backup(crate::backup::BackupArgs),
    /// Restore a backup into an empty data directory.
    Restore(crate::backup::RestoreArgs),
    /// Summarize the stored data; a running broker is not disturbed.
    Inspect(InspectArgs),
    /// Copy the intact parts of a damaged data directory into a new one.
    Repair(RepairArgs),
    /// Create a lost shard again, without its data.
    RecreateShard(crate::storage::RecreateShardArgs),
    /// Copy shards or a vhost to other storage while framegate is stopped.
    Migrate(MigrateArgs),
    /// Import the data of another server.
    ///
    /// A database is imported while framegate is stopped, and RabbitMQ's definitions and messages while it runs.
    /// For a `mosquitto.conf`, the command prints the equivalent configuration.
    Import(ImportArgs),
    /// Print the hash of a password, for `password_hash` in the configuration.
    HashPassword(HashPasswordArgs),
    /// Sign JSON Web Tokens for development, or revoke a user's tokens.
    #[command(subcommand)]
    Jwt(crate::auth::JwtCommand),
    /// Print the completion script of a shell.
    Completions {
        /// The shell.
        #[arg(ignore_case = true)]
        shell: clap_complete::Shell,
    },
}

/// `framegate serve`.
#[derive(Debug, Default, Args)]
pub(crate) struct ServeArgs {
    /// Configuration file (TOML); deploy/framegate.toml shows every key [default: FRAMEGATE_CONFIG, or ./framegate.toml].
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Directory of the journal.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Definitions file in RabbitMQ's format, or a directory of them, to import before serving clients.
    #[arg(long, value_name = "PATH")]
    pub(crate) definitions: Option<PathBuf>,
    /// Address of a listener, or `off`; port 0 picks a free port. May be repeated.
    #[arg(long, value_name = "NAME=ADDR", value_parser = listen)]
    pub(crate) listen: Vec<(String, String)>,
    /// Like --listen, and turns off every listener that no flag names.
    #[arg(long, value_name = "NAME=ADDR", value_parser = listen)]
    pub(crate) listen_only: Vec<(String, String)>,
    /// Writes {"name":"addr",...} once every listener is bound.
    #[arg(long, value_name = "FILE")]
    pub(crate) ports_file: Option<PathBuf>,
    /// Validate and print the effective configuration, then exit.
    #[arg(long)]
    pub(crate) check: bool,
    /// Give clients without credentials full access on every listener.
    #[arg(long)]
    pub(crate) allow_anonymous: bool,
    /// Minimum log level.
    #[arg(long, value_name = "LEVEL", value_enum, ignore_case = true)]
    pub(crate) log: Option<LogLevel>,
}

impl ServeArgs {
    /// Returns the flags that override configuration keys.
    pub(crate) fn flags(&self) -> Flags {
        Flags {
            data_dir: self.data_dir.clone(),
            definitions: self.definitions.clone(),
            listen: self.listen.clone(),
            listen_only: self.listen_only.clone(),
            allow_anonymous: self.allow_anonymous,
            log: self.log.map(|level| level.as_str().to_owned()),
        }
    }
}

/// `framegate inspect`.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Data directory.
    #[arg(required_unless_present = "config", conflicts_with = "config")]
    pub(crate) dir: Option<PathBuf>,
    /// Inspect the storage of this configuration instead, such as JetStream.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `framegate repair`.
#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
    /// Damaged data directory; it is only read.
    pub(crate) dir: PathBuf,
    /// Directory to create.
    pub(crate) new_dir: PathBuf,
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `framegate migrate`.
#[derive(Debug, Args)]
pub(crate) struct MigrateArgs {
    /// Configuration of the source, which is only read.
    #[arg(long, value_name = "FILE")]
    pub(crate) from: PathBuf,
    /// Configuration of the target, which must hold no data.
    #[arg(long, value_name = "FILE")]
    pub(crate) to: PathBuf,
    /// Copy only this vhost, to the shard on which the target configuration places it.
    #[arg(long)]
    pub(crate) vhost: Option<String>,
    /// Copy only this shard, with all its vhosts, to the shard of the same number.
    #[arg(long, value_name = "N", conflicts_with = "vhost")]
    pub(crate) shard: Option<u16>,
}

/// `framegate import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Protocol of the other server, `mosquitto` or `rabbitmq`.
    pub(crate) protocol: String,
    /// File to import; it is not modified. For a database, stop its server first.
    #[arg(required_unless_present = "from")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) rabbitmq: RabbitArgs,
    /// Configuration file (TOML) [default: FRAMEGATE_CONFIG, or ./framegate.toml].
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Directory of the journal.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Only validate the definitions, and list the queues that would be moved.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) target: VhostTarget,
}

fn listen(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, addr)) if !name.is_empty() && !addr.is_empty() => Ok((name.to_owned(), addr.to_owned())),
        _ => Err("must be NAME=IP:PORT, or NAME=off".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, String> {
        Cli::try_parse_from(line.split_whitespace()).map_err(|e| e.to_string())
    }

    #[test]
    fn cli_definition_is_valid() {
        use clap::CommandFactory as _;
        Cli::command().debug_assert();
    }

    #[test]
    fn serve_is_the_default_command() {
        let cli = parse("framegate --listen amqp=127.0.0.1:0 --listen http=off --check --log debug")
            .expect("parse failed");
        assert!(cli.command.is_none());
        let flags = cli.serve.flags();
        assert_eq!(flags.listen[0], ("amqp".to_owned(), "127.0.0.1:0".to_owned()));
        assert_eq!(flags.log.as_deref(), Some("debug"));
        let Some(Command::Serve(serve)) =
            parse("framegate serve --data-dir d").expect("parse failed").command
        else {
            panic!("serve")
        };
        assert_eq!(serve.data_dir, Some(PathBuf::from("d")));
    }

    #[test]
    fn misspelt_arguments_get_a_suggestion() {
        let message = parse("framegate queue").expect_err("refused");
        assert!(message.contains("queues"), "{message}");
        let message = parse("framegate --lisen a=b").expect_err("refused");
        assert!(message.contains("--listen"), "{message}");
        let message = parse("framegate --listen 8080").expect_err("refused");
        assert!(message.contains("must be NAME=IP:PORT, or NAME=off"), "{message}");
    }

    #[test]
    fn lists_take_a_name_and_filters() {
        assert!(parse("framegate queues orders* --nonempty --json").is_ok());
        assert!(parse("framegate topics --unused").is_ok());
        assert!(parse("framegate exchanges --kind topic --nonempty").is_err());
        assert!(parse("framegate exchanges amq.* --kind topic").is_ok());
    }

    #[test]
    fn sub_requires_topics_or_a_queue() {
        assert!(parse("framegate sub").is_err());
        assert!(parse("framegate sub a --queue q").is_err());
        assert!(parse("framegate sub a b --from earliest --count 3").is_ok());
        assert!(parse("framegate sub --queue q --count 0").is_err());
        assert!(parse("framegate sub --queue q").is_ok());
    }
}
