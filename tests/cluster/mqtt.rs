//! MQTT sessions through a failover.

#[path = "../wire/mqtt/stream.rs"]
mod stream;

use harness::Gateway;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{Packet, message, v3, v5};

use self::stream::Stream;
use crate::gateways::{options, wait_for_owner, with_short_lease};
use crate::nats::Nats;

#[test]
fn sessions_wills_and_retained_messages_survive_a_failover() {
    let nats = Nats::single();
    let mut owner = Gateway::start_with(with_optional_listeners(with_short_lease(options(&nats, "g0", ""))));
    let standby = Gateway::start_with(with_optional_listeners(options(&nats, "g1", "")));
    let sessions = [("watcher", "wills"), ("member", "$share/g/state")].map(|(id, filter)| {
        let mut client = v5(id).stored().open(&standby);
        client.subscribe(filter, 1);
        client.disconnect();
        v5(id).stored()
    });
    let mut device = v3("device").with_will(message("wills", "gone")).open(&owner);
    device.publish(&message("state", "on").retained());
    let mut streams = [1, 2].map(|qos| Stream::new(&owner, qos, 1));
    // The second run takes the sessions over through the other node.
    let _direct = streams.each_mut().map(|stream| stream.run(&owner));
    let _forwarded = streams.each_mut().map(|stream| stream.run(&standby));

    owner.kill();
    wait_for_owner(&standby, 0, "g1");
    for stream in &mut streams {
        let _clients = stream.run(&standby);
        stream.finish(&standby);
    }
    assert_eq!(sessions.map(|connect| connect.resume(&standby).take().body()), ["gone", "on"]);
    let mut late = v5("").open(&standby);
    late.subscribe("state", 1);
    assert_eq!(Packet { id: 1, ..late.take() }, message("state", "on").retained());
}
