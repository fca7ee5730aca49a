//! Resident memory follows what the server holds.

use harness::{Gateway, wait_until};

use super::{EVENT_BATCH, JSON, MIB, amqp, publish, with_capped_server};

#[test]
fn freed_memory_returns_to_the_system_after_a_burst() {
    with_capped_server(|gateway| {
        amqp(gateway).declare("q");
        let limit_kib = gateway.rss_kib() + 64 * 1024;
        let body = vec![1; 12 * MIB];
        std::thread::scope(|scope| {
            for _ in 0..20 {
                scope.spawn(|| publish(gateway, "", "application/octet-stream", &body));
            }
        });
        assert!(gateway.peak_rss_kib() > limit_kib, "the burst is too small");
        assert_eq!(gateway.http().post_large("/admin/v1/queues/q/purge", JSON, ""), 200);
        wait_until("the memory to return", || (gateway.rss_kib() < limit_kib).then_some(()));
    });
}

#[test]
fn oversized_batch_is_refused_without_collecting_its_elements() {
    const ELEMENTS: usize = 8_000_000;
    let gateway = Gateway::start();
    let before_kib = gateway.peak_rss_kib();
    let batch = format!("[{}0]", "0,".repeat(ELEMENTS));
    assert_eq!(gateway.http().post_large("/v1/events", EVENT_BATCH, &batch), 413);
    let growth = (gateway.peak_rss_kib() - before_kib) as usize * 1024;
    assert!(growth < ELEMENTS * size_of::<&str>(), "memory grew by {} MiB", growth / MIB);
}
