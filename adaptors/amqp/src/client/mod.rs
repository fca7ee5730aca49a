//! The AMQP client with which routes reach exchanges, other vhosts and other brokers.
//!
//! `url` finds the broker, `connection` speaks the protocol with it, `end` renews it, and `endpoints` prepares
//! a source or target. `pump` moves the messages between the two, and `window` holds those that are not confirmed.
//! `confirm_timer` notices a missing confirm, `refused_message` tests a blocked target, and `original` renames what the
//! target would refuse. `vhost_token` recognizes a vhost behind different URLs. `stream` takes over from `pump` if the
//! source is a stream.
//!
//! A relay is an ordinary consumer of its source. A remote broker therefore deletes an auto-delete queue, with its
//! messages, when the relay disconnects. The relay also trusts the source to have verified each `user-id`.

mod confirm_timer;
mod connection;
mod end;
mod endpoints;
mod original;
mod pump;
mod refused_message;
mod stream;
mod url;
pub(crate) mod vhost_token;
mod window;

use framegate_broker::routes::relay::RelayPlugin;

pub(crate) use self::url::local_vhost;
use crate::headers::ADAPTOR;

/// RabbitMQ keeps MQTT subscriptions and delayed wills in queues, which no MQTT client of framegate would read.
pub(crate) const SESSION_QUEUES: [&str; 2] = ["mqtt-subscription-", "mqtt-will-"];

pub(crate) const RELAY: RelayPlugin = RelayPlugin {
    protocol: ADAPTOR,
    schemes: [("amqp", "amqp"), ("amqps", "amqp/ssl")],
    session_queues: &SESSION_QUEUES,
    check: |url| url::Address::parse(url.expose()).map(drop),
    run: |relay| Box::pin(pump::run(relay)),
    release: |source, dialer, force| Box::pin(endpoints::release(source, dialer, force)),
};
