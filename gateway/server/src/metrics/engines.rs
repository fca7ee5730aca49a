//! The metrics of topic engines and their partitions.

use framegate_bridge::{EngineStatus, PartitionStatus};

use super::samples::{Samples, escape_label};

/// The partitions of one engine that get their own series, which bounds the size of a scrape.
const PARTITION_SERIES_MAX: usize = 1000;

pub(super) fn collect(samples: &mut Samples, engine: &EngineStatus) {
    let partitions = &engine.partitions;
    samples.gauge("engine_up", "1 if the engine is reachable and can be read", engine.available.into());
    let help = "Dead letters, delayed messages and output of routes that wait for the engine";
    samples.gauge("engine_outbound_messages", help, engine.outbound_messages);
    samples.counter("engine_send_errors", "Messages that the engine did not acknowledge", engine.send_errors);
    samples.counter("engine_read_errors", "Failures to read from the engine", engine.read_errors);
    samples.gauge("engine_partitions", "Known partitions", partitions.len() as u64);
    let paused = partitions.iter().filter(|partition| partition.paused.is_some()).count();
    samples.gauge("engine_paused_partitions", "Partitions that are paused", paused as u64);
    let lag = partitions.iter().filter_map(|partition| partition.lag).fold(0, u64::saturating_add);
    samples.gauge("engine_lag_records", "Offsets not yet read, in all partitions", lag);
    for partition in partitions.iter().take(PARTITION_SERIES_MAX) {
        let depth = samples.labels.len();
        samples.labels.push(("topic", escape_label(&partition.topic)));
        samples.labels.extend(partition.broker.as_deref().map(|broker| ("broker", escape_label(broker))));
        samples.labels.push(("partition", partition.partition.to_string()));
        collect_partition(samples, partition);
        samples.labels.truncate(depth);
    }
}

fn collect_partition(samples: &mut Samples, partition: &PartitionStatus) {
    for (name, help, value) in [
        ("assigned", "1 if this gateway reads the partition", Some(partition.assigned.into())),
        ("paused", "1 if reading is paused", Some(partition.paused.is_some().into())),
        ("next_offset", "The next offset to read", partition.next_offset),
        ("end_offset", "The end of the committed records", partition.end_offset),
        ("lag_records", "Offsets not yet read", partition.lag),
    ] {
        if let Some(value) = value {
            samples.gauge(&format!("engine_partition_{name}"), help, value);
        }
    }
    for (name, help, value) in [
        ("read_records", "Records read", partition.records_read),
        ("read_bytes", "Bytes of records read", partition.bytes_read),
        ("sent_records", "Records that the engine acknowledged", partition.records_sent),
        ("sent_bytes", "Bytes of records that the engine acknowledged", partition.bytes_sent),
        ("poisoned_records", "Records sent to the poison topic", partition.poisoned),
        ("skipped_records", "Tombstones that were not delivered", partition.skipped),
        ("truncations", "Times that the engine lost records that had been read", partition.truncations),
        ("recreations", "Times that the topic was deleted and created again", partition.recreations),
        ("out_of_range", "Times that the engine did not have the next offset", partition.out_of_range),
        ("errors", "Errors of the partition", partition.errors),
    ] {
        samples.counter(&format!("engine_partition_{name}"), help, value);
    }
}
