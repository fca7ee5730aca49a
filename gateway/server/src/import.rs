//! `framegate import`: what another server kept comes into the data directory, while no framegate runs on it. The same core as
//! `serve`, without listeners. Never knows what is imported: a protocol's plugin reads the file.

use framegate_adaptor_api::{Adaptors, ImportPlugin, OpenImport, imports, protocols};
use framegate_broker::{Name, Principal};

use crate::cli::ImportArgs;
use crate::config::{Backend, Config, Flags};
use crate::exit::{Ending, Exit};
use crate::listeners::plan;
use crate::offline::say;
use crate::serve::{configuration, start_broker};
use crate::storage::what_to_do;

/// Reads the file and brings everything over.
///
/// # Errors
/// An ending with its message.
pub(crate) fn import(args: &ImportArgs) -> Result<Exit, Ending> {
    let open = find(&imports(), &args.protocol)?;
    let flags = Flags { data_dir: args.data_dir.clone(), ..Flags::default() };
    let (config, origins) = configuration(args.config.as_deref(), &flags)?;
    origins.warnings(&config).iter().for_each(|warning| eprintln!("framegate: warning: {warning}"));
    if config.storage.backend == Backend::Memory {
        return Err(Ending::usage("storage.backend = \"memory\" keeps nothing; import needs \"journal\""));
    }
    let protocols = protocols().map_err(Ending::usage)?;
    let planned = plan(&protocols, &config, &origins).map_err(Ending::usage)?;
    // where clients of the protocol look for it
    let listener = planned.into_iter().find(|listener| listener.name == args.protocol);
    let vhost = listener.map_or(Name::from_static("/"), |listener| listener.vhost);
    let file = args.file.display();
    let import =
        open(&args.file).map_err(|reason| Ending::usage(format!("{file} {reason}; nothing was imported")))?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(1)
        .build()
        .map_err(|e| Ending::failed(format!("cannot start threads: {e}")))?;
    let lines = run(&runtime, &config, |broker| {
        let principal = Principal::unrestricted(Name::from_static("import"));
        import(&mut |request| runtime.block_on(broker.call(&principal, &vhost, request)))
    })?;
    let lines = lines.map_err(|reason| {
        Ending::failed(format!("{reason}; what was imported before stays: import {file} again to go on"))
    })?;
    lines.iter().for_each(|line| say(line));
    Ok(Exit::Done)
}

/// Does something with a broker over the configured store, and stops it.
fn run<T>(
    runtime: &tokio::runtime::Runtime,
    config: &Config,
    act: impl FnOnce(&framegate_broker::Broker) -> T,
) -> Result<T, Ending> {
    let adaptors = Adaptors::collect().map_err(Ending::usage)?;
    let (broker, _store) = runtime.block_on(start_broker(config, &adaptors))?;
    let outcome = act(&broker);
    let stopped = runtime.block_on(broker.stop());
    stopped.map_err(|error| Ending::storage(what_to_do(&error)))?;
    Ok(outcome)
}

fn find(all: &[&ImportPlugin], protocol: &str) -> Result<OpenImport, Ending> {
    let Some(plugin) = all.iter().find(|plugin| plugin.protocol == protocol) else {
        let names: Vec<&str> = all.iter().map(|plugin| plugin.protocol).collect();
        return Err(Ending::usage(format!(
            "cannot import from '{protocol}'; allowed are {}",
            names.join(", ")
        )));
    };
    plugin.open.ok_or_else(|| {
        Ending::usage(format!(
            "this framegate was built without import; build one that has it, in the source directory, with: \
             cargo build --release --locked -p framegate --features import; then: target/release/framegate import {protocol} FILE"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_without_import_says_how_to_get_it() {
        let left_out = ImportPlugin { protocol: "other", open: None };
        let ending = find(&[&left_out], "other").expect_err("refused");
        assert_eq!(ending.exit, Exit::Usage);
        assert!(ending.message.contains("cargo build --release --locked -p framegate --features import"));
        let ending = find(&[&left_out], "unknown").expect_err("refused");
        assert_eq!(ending.message, "cannot import from 'unknown'; allowed are other");
    }
}
