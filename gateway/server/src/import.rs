//! `framegate import`: runs the broker without listeners and lets a protocol's plugin load another server's
//! data into it, or prints the equivalent of another server's configuration.

use std::path::Path;

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::import::OpenImport;
use framegate_adaptor_api::internal::{
    ConfigImport, Importer, config_imports, decode_text, imports, protocols,
};
use framegate_broker::{Follower, Name, Principal};

use crate::auth::AuthSettings;
use crate::cli::ImportArgs;
use crate::config::{Backend, Config, Flags, load_text};
use crate::exit::{Exit, FatalError};
use crate::listeners::plan;
use crate::node::hooks;
use crate::offline::print_line;
use crate::serve::configuration;
use crate::storage::{self, Location, Surplus, failure_message};
use crate::terminal;

pub(crate) fn import(args: &ImportArgs, path: &Path) -> Result<Exit, FatalError> {
    let converters = config_imports();
    if let Some(converter) = converters.iter().find(|known| known.server.eq_ignore_ascii_case(&args.protocol))
    {
        if args.config.is_some() || args.data_dir.is_some() {
            return Err(FatalError::usage(
                "this import prints a configuration; redirect it to a file instead of passing --config or --data-dir",
            ));
        }
        return print_configuration(converter, path);
    }
    let open = find(&imports(), &converters, &args.protocol)?;
    let flags = Flags { data_dir: args.data_dir.clone(), ..Flags::default() };
    let (config, origins) = configuration(args.config.as_deref(), &flags)?;
    origins.warnings(&config).iter().for_each(terminal::warn);
    if config.storage.backend == Backend::Memory {
        return Err(FatalError::usage(
            "storage.backend = \"memory\" is not durable; import requires \"journal\" or \"jetstream\"",
        ));
    }
    let protocols = protocols().map_err(FatalError::usage)?;
    let planned = plan(&protocols, &config, &origins).map_err(FatalError::usage)?;
    // Import into the vhost that the protocol's clients connect to.
    let listener = planned.into_iter().find(|listener| listener.name == args.protocol);
    let vhost = listener.map_or(Name::from_static("/"), |listener| listener.vhost);
    let file = path.display();
    let import =
        open(path).map_err(|reason| FatalError::usage(format!("{file} {reason}; nothing was imported")))?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(1)
        .build()
        .map_err(|e| FatalError::failed(format!("cannot start threads: {e}")))?;
    let lines = with_broker(&runtime, &config, config.shard_of(&vhost), |broker| {
        let principal = Principal::unrestricted(Name::from_static("import"));
        import(&mut |request| runtime.block_on(broker.call(&principal, &vhost, request)))
    })?;
    let lines = lines.map_err(|reason| {
        FatalError::failed(format!(
            "{reason}; the data imported so far is kept: import {file} again to resume"
        ))
    })?;
    lines.iter().for_each(|line| print_line(line));
    Ok(Exit::Success)
}

/// Prints the converted configuration, unless the server would refuse its settings or its users.
fn print_configuration(converter: &ConfigImport, path: &Path) -> Result<Exit, FatalError> {
    let mut warnings = Vec::new();
    let converted = (converter.convert)(path, read_lossy, &mut warnings);
    warnings.iter().for_each(terminal::warn);
    let text = toml::to_string_pretty(&converted.map_err(FatalError::usage)?).map_err(FatalError::usage)?;
    let (config, origins) = load_text(&text, &Flags::default()).map_err(FatalError::usage)?;
    AuthSettings::load(&config.auth, &config.vhosts, &origins).map_err(FatalError::usage)?;
    print_line(text.trim_end());
    Ok(Exit::Success)
}

/// Reads a text file whose comments may be in a legacy encoding.
fn read_lossy(path: &Path) -> std::io::Result<String> {
    let bytes = std::fs::read(path)?;
    Ok(decode_text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Starts a broker on one shard, runs `action` and stops the broker.
fn with_broker<T>(
    runtime: &tokio::runtime::Runtime,
    config: &Config,
    shard: u16,
    action: impl FnOnce(&framegate_broker::Broker) -> T,
) -> Result<T, FatalError> {
    let adaptors = Adaptors::collect().map_err(FatalError::usage)?;
    let mut config = config.clone();
    storage::check_presence(&config)?;
    // Check that no shard is in use. A single journal needs no check, because opening it takes its lock.
    if config.shards > 1 || config.storage.backend == Backend::JetStream {
        for index in 0..config.shards {
            Location::new(&config, index)?.open_read_only(true)?;
        }
        config = storage::check_startup(&config)?;
        (0..config.shards).try_for_each(|index| storage::create_shard(&config, index))?;
    }
    let follower = Follower::new(storage::open_shard(&config, shard, "")?);
    storage::record_shards(&config, Surplus::Keep)?;
    let broker = storage::start_broker(
        &config,
        shard,
        config.storage.backend.name(),
        follower,
        hooks::for_data(&adaptors),
    )?;
    let outcome = action(&broker);
    let stopped = runtime.block_on(broker.stop());
    stopped.map_err(|error| FatalError::storage(failure_message(&error)))?;
    Ok(outcome)
}

fn find(
    plugins: &[Importer],
    converters: &[&ConfigImport],
    protocol: &str,
) -> Result<OpenImport, FatalError> {
    let Some(plugin) = plugins.iter().find(|plugin| plugin.protocol == protocol) else {
        let servers = converters.iter().map(|converter| converter.server).chain(["rabbitmq"]);
        let names: Vec<&str> = plugins.iter().map(|plugin| plugin.protocol).chain(servers).collect();
        return Err(FatalError::usage(format!(
            "cannot import from '{protocol}'; expected one of: {}",
            names.join(", ")
        )));
    };
    plugin.open.ok_or_else(|| {
        FatalError::usage(format!(
            "this framegate was built without import; build one that has it, in the source directory, with: \
             cargo build --release --locked -p framegate --features import; then: target/release/framegate import {protocol} FILE"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_import_feature_error_gives_the_build_command() {
        let disabled = Importer { protocol: "other", open: None };
        let error = find(&[disabled], &[], "other").expect_err("refused");
        assert_eq!(error.exit, Exit::Usage);
        assert!(error.message.contains("cargo build --release --locked -p framegate --features import"));
        let error = find(&[disabled], &[], "unknown").expect_err("refused");
        assert_eq!(error.message, "cannot import from 'unknown'; expected one of: other, rabbitmq");
    }
}
