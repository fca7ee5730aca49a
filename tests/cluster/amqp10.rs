//! AMQP 1.0 through a failover.

use harness::Gateway;
use harness::peers::amqp::v1::{Amqp10, Message, source};

use crate::gateways::{options, wait_for_owner, with_short_lease};
use crate::nats::Nats;

#[test]
fn accepted_durable_messages_survive_a_change_of_owner() {
    let nats = Nats::single();
    let mut owner = Gateway::start_with(with_short_lease(options(&nats, "g0", "")));
    let standby = Gateway::start_with(options(&nats, "g1", ""));
    wait_for_owner(&standby, 0, "g0");
    let queue = Amqp10::connect(&owner).declare("orders", &[]);
    let sent = [(&owner, "direct"), (&standby, "forwarded")].map(|(gateway, text)| {
        let message = Message { id: text.to_owned(), subject: "paid".to_owned(), ..Message::new(text) };
        Amqp10::connect(gateway).publish(&queue, &message).unwrap();
        message
    });

    owner.kill();
    wait_for_owner(&standby, 0, "g1");
    let mut client = Amqp10::connect(&standby);
    client.consume(source(&queue, None), 10).unwrap();
    for message in sent {
        assert_eq!(client.receive().unwrap().message, message);
    }
}
