//! Starting with a system clock that is earlier than the journal. The fixture was written in the year 2200.

use harness::bunqueue::Bunqueue;

use super::data::unpack;
use super::recordings::V0_1_0;
use super::released_data::open_directory;

#[test]
fn clock_behind_the_journal_is_reported_and_intervals_keep_firing() {
    let gateway = open_directory(V0_1_0.options(), |data| unpack(V0_1_0, data));
    assert_eq!(gateway.log().matches("the system clock is behind the journal").count(), 1);
    assert!(gateway.metric("framegate_clock_offset_seconds") > 86_400.0);

    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    client.ok("Cron", [("name", "tick".into()), ("queue", "ticks".into()), ("repeatEvery", 100.into())]);
    for _ in 0..2 {
        let reply = client.ok("PULL", [("queue", "ticks".into()), ("timeout", 20_000.into())]);
        assert_eq!(reply.get("job").get("queue").text(), "ticks");
        client.ok("ACK", [("id", reply.get("job").get("id").clone())]);
    }
}
