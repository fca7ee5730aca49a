//! Registers the adaptor, the listeners and the counters.

use std::sync::Arc;

use framegate_adaptor_api::{
    AdaptorPlugin, DefaultListener, Mount, ProtocolPlugin, RetentionPlugin, Serve, ServerCounterPlugin,
};

use crate::adaptor::{A2aAdaptor, NAME};
use crate::http;
use crate::metrics::Counters;
use crate::settings::Settings;

/// The default port of EventMesh's agent gateway.
const MESH_PORT: u16 = 10_108;

framegate_adaptor_api::submit_bundled! {
    AdaptorPlugin { name: NAME, build: || Arc::new(A2aAdaptor), headers: None }
}

framegate_adaptor_api::submit_bundled! {
    ServerCounterPlugin::new("a2a", |state| state.get::<Counters>().snapshot())
        .with_help(Counters::HELP)
}

framegate_adaptor_api::submit_bundled! {
    RetentionPlugin::new("a2a", |section| Settings::parse(section).unwrap_or_default().retention())
}

framegate_adaptor_api::submit_bundled! {
    ProtocolPlugin {
        name: "a2a",
        mounts: &[
            Mount { name: "a2a", default: DefaultListener::Shared("http"), serve: Serve::Http(http::router) },
            Mount {
                name: "eventmesh-a2a",
                default: DefaultListener::Off(MESH_PORT),
                serve: Serve::Http(http::mesh_router),
            },
        ],
        check: |section| Settings::parse(section).map(drop),
    }
}
