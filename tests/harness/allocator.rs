//! The product's allocator, with counts of the allocations and the live heap bytes of all threads.
//!
//! With `COUNT_ALLOCATIONS=1`, they appear in `/metrics` as `framegate_allocator_allocations_total`, which includes
//! reallocations, and `framegate_allocator_live_bytes_total`.

use framegate_adaptor_api::{Protocol, ServerState, inventory};
use mimalloc::MiMalloc;
use stats_alloc::StatsAlloc;

#[global_allocator]
static ALLOCATOR: StatsAlloc<MiMalloc> = StatsAlloc::new(MiMalloc);

inventory::submit! { Protocol::new("allocator", &[]).counters(snapshot, &[]) }

fn snapshot(_: &ServerState) -> Vec<(&'static str, u64)> {
    if std::env::var_os("COUNT_ALLOCATIONS").is_none() {
        return Vec::new();
    }
    let stats = ALLOCATOR.stats();
    vec![
        ("allocations", (stats.allocations + stats.reallocations) as u64),
        ("live_bytes", stats.bytes_allocated.saturating_sub(stats.bytes_deallocated) as u64),
    ]
}
