//! MQTT sessions through a failover.

#[path = "../wire/mqtt/stream.rs"]
mod stream;

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use harness::Gateway;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{Packet, message, v3, v5};
use harness::sse::Sse;
use harness::wait::WAIT_MAX;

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
    device.publish(&message("plugs/desk", "on").retained());
    let edge = options(&nats, "e0", "").env("FRAMEGATE_CLUSTER__EDGE", "true");
    let edge = Gateway::start_with(with_optional_listeners(edge));
    for gateway in [&standby, &edge] {
        let mut page = Sse::open(&gateway.address("http"), "topic=plugs.*&from=last_per_topic", &[]);
        assert_eq!(page.next_event().json()["framegatetopic"], "plugs.desk");
    }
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

#[test]
fn a_connection_that_is_abandoned_during_a_failover_resumes_no_session() {
    // Without Clean Session, and up to a client id of one byte.
    const CONNECT: &[u8] = b"\x10\x0d\0\x04MQTT\x04\0\0\0\0\x01";
    const CONNACK: &[u8] = b"\x20\x02\0\0";
    let nats = Nats::single();
    let mut owner = Gateway::start_with(with_optional_listeners(with_short_lease(options(&nats, "g0", ""))));
    let edge = options(&nats, "e0", "").env("FRAMEGATE_CLUSTER__EDGE", "true");
    let gateways = [options(&nats, "g1", ""), edge].map(with_optional_listeners).map(Gateway::start_with);

    owner.kill();
    let mut id = b'a';
    let connections = gateways.each_ref().map(|gateway| {
        let [abandoned, waiting] = [(); 2].map(|()| {
            let mut socket = TcpStream::connect(gateway.address("mqtt")).expect("connect");
            socket.set_read_timeout(Some(WAIT_MAX)).expect("set the timeout");
            socket.write_all(&[CONNECT, &[id]].concat()).expect("write");
            socket
        });
        abandoned.shutdown(Shutdown::Write).expect("shut down");
        id += 1;
        [abandoned, waiting]
    });
    for [abandoned, waiting] in connections {
        assert_eq!(first_response(waiting), CONNACK);
        assert_eq!(first_response(abandoned), b"");
    }
}

/// Returns the first four bytes, or fewer if the connection is closed or reset before them.
fn first_response(socket: TcpStream) -> Vec<u8> {
    let mut response = Vec::new();
    if let Err(error) = socket.take(4).read_to_end(&mut response) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    response
}
