//! `framegate inspect` and `framegate repair`. Both only read the source directory, and `inspect` also works
//! while a broker is running.

use std::collections::HashMap;
use std::io::Write as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use framegate_broker::{Inspection, StartError, discarded_bodies, lost_records};
use framegate_storage::{LogStatus, Pos, ShardId, ShardStore, StoreError};
use framegate_storage_journal::{Journal, LostRange, Repaired, StoredFile, repair as repair_journal};
use serde_json::{Value, json};

use crate::cli::{InspectArgs, RepairArgs};
use crate::config::{Config, Flags, SHARDS_MAX};
use crate::exit::{Exit, FatalError};
use crate::serve::configuration;
use crate::storage::{self, Location, shard_directory, startup_error};
use crate::terminal;

/// A running broker may replace a file while it is being read, so inspection is retried.
const ATTEMPTS_MAX: usize = 5;

/// Prints a summary of every shard. In JSON, the report of the first shard contains the others.
pub(crate) fn inspect(args: &InspectArgs) -> Result<Exit, FatalError> {
    let config = match &args.dir {
        Some(file) if file.is_file() => {
            return Err(FatalError::usage(format!(
                "{file:?} is a file, but a data directory is expected; to inspect a backup, first restore it into an \
                 empty directory with `framegate restore`"
            )));
        }
        Some(dir) => Config { data_dir: dir.clone(), shards: SHARDS_MAX, ..Config::default() },
        None => configuration(args.config.as_deref(), &Flags::default())?.0,
    };
    let mut reports = Vec::new();
    for shard in 0..config.shards {
        if let Some(mut report) = inspect_shard(&Location::new(&config, shard)?)? {
            report["shard"] = shard.into();
            reports.push(report);
        }
    }
    // The intact shards are reported even if another is lost.
    let presence = storage::inspect_presence(&config);
    let Some((first, others)) = reports.split_first_mut() else {
        presence?;
        return Err(FatalError::usage(format!("no journal found in {}", Location::new(&config, 0)?)));
    };
    if args.json {
        first["other_shards"] = json!(others);
        print_line(&first.to_string());
    } else {
        let sections: Vec<_> = reports.iter().map(|report| format_report(report).join("\n")).collect();
        print_line(&sections.join("\n\n"));
    }
    presence.map(|()| Exit::Success)
}

fn inspect_shard(location: &Location) -> Result<Option<Value>, FatalError> {
    if let Some(dir) = location.directory() {
        let exists = !matches!(location.open_read_only(false), Ok(None));
        return exists.then(|| with_retries(|| read_report(dir))).transpose();
    }
    let Some(store) = location.open_read_only(false)? else { return Ok(None) };
    if store.status(ShardId(0))? == LogStatus::Unfinished {
        return Err(location.unfinished());
    }
    let inspection = with_retries(|| framegate_broker::inspect(&*store))?;
    let mut report = to_json(&*store, &inspection);
    report["location"] = location.to_string().into();
    Ok(Some(report))
}

fn with_retries<T>(read: impl Fn() -> Result<T, StartError>) -> Result<T, FatalError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        match read() {
            Err(
                StartError::Gap { .. }
                | StartError::Store(
                    StoreError::Io { .. } | StoreError::NotFound { .. } | StoreError::Corrupt { .. },
                ),
            ) if attempts < ATTEMPTS_MAX => {}
            outcome => return outcome.map_err(|error| read_error(&error)),
        }
    }
}

/// Copies the intact data into a new directory and reports the losses.
pub(crate) fn repair(args: &RepairArgs) -> Result<Exit, FatalError> {
    let repaired = repair_journal(&args.dir, &args.new_dir, &lost_records).map_err(|error| match error {
        StoreError::InUse { path } => FatalError::usage(format!(
            "data directory {} is in use by another process; stop framegate first",
            path.display()
        )),
        error => FatalError::usage(error),
    })?;
    for shard in storage::record_repaired(&args.dir, &args.new_dir)? {
        let [from, to] = [&args.dir, &args.new_dir].map(|dir| shard_directory(dir, shard));
        terminal::warn(format_args!(
            "shard {shard} was not copied; also run: framegate repair {} {}",
            from.display(),
            to.display()
        ));
    }
    // Verify that the new directory opens.
    let check = || -> Result<_, StartError> {
        Ok((read_report(&args.new_dir)?, discarded_bodies(&Journal::open_read_only(&args.new_dir)?)?))
    };
    let (report, bodies_lost) = check().map_err(|error| {
        FatalError::storage(format!(
            "{error}; {} was written but cannot be read: keep both directories",
            args.new_dir.display()
        ))
    })?;
    if args.json {
        print_line(
            &json!({
                "lost": lost_ranges_json(&repaired), "snapshots_lost": repaired.snapshots_lost,
                "bodies_lost": bodies_lost, "found": report,
            })
            .to_string(),
        );
        return Ok(Exit::Success);
    }
    for range in lost_ranges_json(&repaired) {
        let description = match &range["records"] {
            Value::Null => "the body of one message".to_owned(),
            records if *records == 0 => format!("any records there, from {}", range["first"]),
            records => format!("{records} records from {}", range["first"]),
        };
        let file = range["file"].as_str().unwrap_or_default();
        print_line(&format!("lost: {file} bytes {} to {}, {description}", range["from"], range["to"]));
    }
    for path in &repaired.snapshots_lost {
        print_line(&format!("lost: snapshot {}", path.display()));
    }
    if bodies_lost > 0 {
        print_line(&format!(
            "lost: the bodies of {bodies_lost} messages and events; consumers will skip them"
        ));
    } else if repaired.lost.is_empty() && repaired.snapshots_lost.is_empty() {
        print_line("nothing is lost");
    }
    let dir = args.new_dir.display();
    print_line(&format!("{} segments and {} snapshots are in {dir}", repaired.segments, repaired.snapshots));
    print_line(&storage::start_hint(&args.new_dir));
    Ok(Exit::Success)
}

fn lost_ranges_json(repaired: &Repaired) -> Vec<Value> {
    let range = |lost: &LostRange| {
        // A lost body file has no LSN range.
        let (first, records) = Some((lost.first.0, lost.records)).filter(|_| !lost.is_body).unzip();
        json!({ "file": lost.file, "from": lost.from, "to": lost.to, "first": first, "records": records })
    };
    repaired.lost.iter().map(range).collect()
}

fn read_report(dir: &Path) -> Result<Value, StartError> {
    let journal = Journal::open_read_only(dir)?;
    journal.verify()?;
    let report = framegate_broker::inspect(&journal)?;
    let live: HashMap<Pos, u64> =
        report.extents.iter().chain(&report.bodies).map(|(extent, live)| (extent.first, *live)).collect();
    let file = |file: StoredFile| json!({ "file": file.name, "bytes": file.bytes, "live_bytes": live.get(&file.first) });
    let segments: Vec<Value> = journal.segment_files().into_iter().map(file).collect();
    let bodies: Vec<Value> = journal.body_files().into_iter().map(file).collect();
    let mut json = to_json(&journal, &report);
    json["dir"] = json!(dir);
    json["segments"] = segments.into();
    json["bodies"] = bodies.into();
    Ok(json)
}

fn to_json(store: &dyn ShardStore, report: &Inspection) -> Value {
    let disk_bytes = store.usage(ShardId(0)).disk_bytes;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let age = (report.snapshot_time_ms > 0)
        .then(|| (now.as_millis() as u64).saturating_sub(report.snapshot_time_ms) as f64 / 1000.0);
    let queues: Vec<Value> = report
        .queues
        .iter()
        .map(|q| {
            let mut queue = json!({
                "vhost": &*q.vhost, "name": &*q.name, "messages": q.messages, "bytes": q.bytes,
                "next": q.next, "delivered": q.delivered,
            });
            if let Some(label) = &q.label {
                queue["label"] = label.as_str().into();
            }
            queue
        })
        .collect();
    let topics: Vec<Value> = report
        .topics
        .iter()
        .map(|t| {
            json!({
                "vhost": &*t.vhost, "name": &*t.name, "events": t.events, "bytes": t.bytes,
                "first": t.first, "next": t.next,
            })
        })
        .collect();
    json!({
        "dir": null, "next_record": report.next.0, "disk_bytes": disk_bytes, "live_bytes": report.live_bytes,
        "snapshot": age.map(|age| json!({ "age_seconds": age, "covers_below": report.from.0 })),
        "log_bytes_behind_snapshot": report.log_bytes, "segments": [], "bodies": [],
        "queues": queues, "topics": topics,
        "exchanges": report.exchanges, "bindings": report.bindings, "remembered_publishes": report.remembered,
    })
}

fn format_report(report: &Value) -> Vec<String> {
    let display = |value: &Value| value.as_str().map_or_else(|| value.to_string(), terminal::escape);
    let items = |name: &str| report[name].as_array().cloned().unwrap_or_default();
    let snapshot = match &report["snapshot"] {
        Value::Null => "none".to_owned(),
        snapshot => {
            format!("age {} s, covers records below {}", snapshot["age_seconds"], snapshot["covers_below"])
        }
    };
    let mut lines = vec![
        match report["dir"].as_str() {
            Some(dir) => format!("directory  {dir}"),
            None => format!("location   {}", display(&report["location"])),
        },
        format!("snapshot   {snapshot}"),
        format!(
            "log        next record {}, {} bytes behind the snapshot",
            report["next_record"], report["log_bytes_behind_snapshot"]
        ),
        format!("disk       {} bytes, {} of them live", report["disk_bytes"], report["live_bytes"]),
    ];
    for segment in items("segments") {
        let live = match &segment["live_bytes"] {
            Value::Null => "newest".to_owned(),
            live => format!("{live} live"),
        };
        lines.push(format!("segment    {} {} bytes, {live}", display(&segment["file"]), segment["bytes"]));
    }
    for body in items("bodies") {
        let file = display(&body["file"]);
        let bytes = &body["bytes"];
        let live = &body["live_bytes"];
        lines.push(format!("body       {file} {bytes} bytes, {live} live"));
    }
    for queue in items("queues") {
        let vhost = display(&queue["vhost"]);
        let name = display(queue.get("label").unwrap_or(&queue["name"]));
        lines.push(format!(
            "queue      {vhost} {name} {} messages, {} bytes",
            queue["messages"], queue["bytes"]
        ));
    }
    for topic in items("topics") {
        let vhost = display(&topic["vhost"]);
        let name = display(&topic["name"]);
        lines.push(format!(
            "topic      {vhost} {name} {} events, {} bytes, offsets {} to {}",
            topic["events"], topic["bytes"], topic["first"], topic["next"]
        ));
    }
    lines
}

fn read_error(error: &StartError) -> FatalError {
    match error {
        StartError::Store(error) => startup_error(error),
        other => FatalError::storage(other),
    }
}

/// Prints a line, ignoring a closed standard output.
pub(crate) fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{}", terminal::sanitize(line));
}
