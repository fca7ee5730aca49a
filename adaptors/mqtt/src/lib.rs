//! MQTT 3.1, 3.1.1 and 5.0 over TCP, TLS and WebSocket.
//!
//! Topics are keys of `amq.topic`, and the broker keeps sessions, wills and retained messages. This crate uses
//! nothing but [`framegate_adaptor_api`].
//!
//! A password must be UTF-8. A WebSocket is not pinged, because Keep Alive replaces that. A WebSocket message
//! with several packets is limited as a whole, so a client must send large packets and `CONNECT` separately.

mod adaptor;
mod bridge;
mod codec;
mod counters;
mod hash;
mod import;
mod preview;
mod session;
mod settings;
mod topic;

use std::sync::Arc;

use framegate_adaptor_api::internal::{BrokerHooks, ConfigImport};
use framegate_adaptor_api::{DefaultListener, Mount, Protocol, submit_bundled};

use crate::session::MqttSession;
use crate::settings::Settings;

const NAME: &str = "mqtt";

const MOUNTS: &[Mount] = &[
    Mount::stream(NAME, DefaultListener::Off(1883), |context| Box::new(MqttSession::new(context, None))),
    Mount::stream("mqtts", DefaultListener::Secure(8883), |context| {
        Box::new(MqttSession::new(context, None))
    }),
    Mount::websocket("mqtt-ws", DefaultListener::Shared(NAME), "/mqtt", &["mqtt"], |context, request| {
        Ok(Box::new(MqttSession::new(context, request.credentials.clone())))
    }),
];

submit_bundled! {
    Protocol::new(NAME, MOUNTS)
        .check(|section| Settings::read(section).map(drop))
        .adaptor(|| Arc::new(adaptor::Mqtt))
        .headers(adaptor::read_headers)
        .replace_user(adaptor::replace_user)
        .preview(preview::render)
        .private_filter(adaptor::filter_private)
        .counters(counters::read, counters::HELP)
        .spelling(topic::swapped)
        .login_packet()
        .config_import(ConfigImport { server: "mosquitto", convert: import::convert })
        .broker_hooks(BrokerHooks {
            bridges: Some((&bridge::PLUGIN, bridge::start)),
            ..BrokerHooks::NONE
        })
}
