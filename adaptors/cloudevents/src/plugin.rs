//! Registers the adaptor, the counters, and the HTTP and WebSocket mounts.

use std::sync::Arc;

use framegate_adaptor_api::{
    AdaptorPlugin, DefaultListener, Mount, ProtocolPlugin, Serve, ServerCounterPlugin,
};
use serde_json::Value;

use crate::adaptor::{self, CloudEventsAdaptor};
use crate::metrics::Counters;
use crate::settings::Settings;
use crate::{http, ws};

const SHARED: DefaultListener = DefaultListener::Shared("http");

framegate_adaptor_api::submit_bundled! {
    AdaptorPlugin {
        name: adaptor::NAME,
        build: || Arc::new(CloudEventsAdaptor),
        headers: Some(adaptor::headers),
    }
}

framegate_adaptor_api::submit_bundled! {
    ServerCounterPlugin::new("cloudevents", |state| state.get::<Counters>().snapshot())
        .with_help(Counters::HELP)
}

framegate_adaptor_api::submit_bundled! {
    ProtocolPlugin {
        name: "cloudevents",
        mounts: &[
            Mount { name: "cloudevents", default: SHARED, serve: Serve::Http(http::router) },
            Mount {
                name: "cloudevents-ws",
                default: SHARED,
                serve: Serve::WebSocket { path: ws::PATH, subprotocols: ws::SUBPROTOCOLS, open: ws::open },
            },
        ],
        check,
    }
}

fn check(section: &Value) -> Result<(), String> {
    Settings::read(section).map(drop)
}
