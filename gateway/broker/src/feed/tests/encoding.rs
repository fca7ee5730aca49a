//! The per-event cache of output encodings.

use bytes::Bytes;

use super::*;

#[test]
fn concurrent_callers_encode_each_format_once() {
    let shared = Arc::new(event(7, true));
    let encoded = AtomicU32::new(0);
    let start = std::sync::Barrier::new(16);
    std::thread::scope(|scope| {
        for thread in 0..16 {
            let format = if thread % 2 == 0 { "sse" } else { "ws" };
            let shared = &shared;
            let encoded = &encoded;
            let start = &start;
            scope.spawn(move || {
                start.wait();
                for _ in 0..100 {
                    let bytes = shared.encoded(format, |event| {
                        encoded.fetch_add(1, Ordering::Relaxed);
                        Bytes::from(format!("{format} {}", event.cursor))
                    });
                    assert!(bytes.starts_with(format.as_bytes()));
                }
            });
        }
    });
    assert_eq!(encoded.load(Ordering::Relaxed), 2);
}
