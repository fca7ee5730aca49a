//! The entry point: parses the command line, runs the command and reports its result.

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};

use crate::cli::{Cli, Command, ImportArgs, VhostTarget};
use crate::client;
use crate::exit::{Exit, FatalError};
use crate::{help, import, migrate, offline, serve, stderr, terminal};

/// Runs the command line of this process and returns its exit code.
///
/// - 0: success
/// - 1: a client command failed, `status` found an alarm, or shutdown had to abort connections
/// - 2: an invalid flag, configuration, address or data directory
/// - 70: storage failed
#[must_use]
pub fn main() -> ExitCode {
    let cli = match help::command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() => {
            terminal::write_stderr(&error.to_string());
            return Exit::Usage.into();
        }
        Err(page) => {
            // A closed output stream must not change the exit code.
            let _ = page.print();
            return Exit::Success.into();
        }
    };
    let _flush = stderr::FlushGuard;
    match run(&cli) {
        Ok(exit) => exit.into(),
        Err(FatalError { exit, message }) => {
            terminal::report(message);
            exit.into()
        }
    }
}

fn run(cli: &Cli) -> Result<Exit, FatalError> {
    match &cli.command {
        None => serve::serve(&cli.serve),
        Some(Command::Serve(args)) => serve::serve(args),
        Some(Command::Client(command)) => command.run(),
        Some(Command::Backup(args)) => crate::backup::backup(args),
        Some(Command::Restore(args)) => crate::backup::restore(args),
        Some(Command::Inspect(args)) => offline::inspect(args),
        Some(Command::Repair(args)) => offline::repair(args),
        Some(Command::RecreateShard(args)) => crate::storage::recreate_shard(args),
        Some(Command::Migrate(args)) => migrate::migrate(args),
        Some(Command::Import(args)) => run_import(args),
        Some(Command::HashPassword(args)) => client::hash_password(args),
        Some(Command::Jwt(command)) => command.run(),
        Some(Command::Completions { shell }) => print_completions(*shell),
    }
}

/// Definitions go to a running server, and a database into the storage of a stopped one.
fn run_import(args: &ImportArgs) -> Result<Exit, FatalError> {
    // Only `--from` may replace the file.
    let file = args.file.clone().unwrap_or_default();
    if args.protocol.eq_ignore_ascii_case("rabbitmq") {
        if args.config.is_some() || args.data_dir.is_some() {
            return Err(FatalError::usage(
                "definitions go to a running server; pass --url instead of --config or --data-dir",
            ));
        }
        return match &args.rabbitmq.from {
            Some(url) => client::import_rabbitmq(&args.rabbitmq, url, &args.target, args.dry_run),
            None => client::import_definitions(&args.target, &file, args.dry_run),
        };
    }
    if args.rabbitmq.from.is_some() {
        return Err(FatalError::usage("--from applies only to `import rabbitmq`"));
    }
    if args.dry_run || args.target != VhostTarget::default() {
        return Err(FatalError::usage("--dry-run and the client options apply only to `import rabbitmq`"));
    }
    import::import(args, &file)
}

fn print_completions(shell: clap_complete::Shell) -> Result<Exit, FatalError> {
    // The generator panics if a write fails, so it must not write to standard output itself.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "framegate", &mut script);
    client::print_line(String::from_utf8_lossy(&script).trim_end())?;
    Ok(Exit::Success)
}
