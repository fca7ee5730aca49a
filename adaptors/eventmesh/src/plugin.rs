//! Registers the `meshmessage` adaptor, the listeners and the counters.

use std::sync::Arc;

use framegate_adaptor_api::{
    AdaptorPlugin, DefaultListener, Mount, ProtocolPlugin, RetentionPlugin, Serve, ServerCounterPlugin,
    Session, SessionContext,
};

use crate::adaptor::{self, MeshMessage};
use crate::http;
use crate::metrics::Counters;
use crate::session::EventMeshSession;
use crate::settings::Settings;

/// The default ports of Apache EventMesh.
const PORT: u16 = 10_000;
const HTTP_PORT: u16 = 10_105;
const ADMIN_PORT: u16 = 10_106;
const WEBSOCKET_PORT: u16 = 10_107;

fn open(context: &SessionContext) -> Box<dyn Session> {
    Box::new(EventMeshSession::new(context))
}

framegate_adaptor_api::submit_bundled! {
    AdaptorPlugin { name: adaptor::NAME, build: || Arc::new(MeshMessage), headers: None }
}

framegate_adaptor_api::submit_bundled! {
    ServerCounterPlugin::new("eventmesh", |state| state.get::<Counters>().snapshot())
        .with_help(Counters::HELP)
}

framegate_adaptor_api::submit_bundled! {
    RetentionPlugin::new("eventmesh", |section| {
        let idle = Settings::parse(section).unwrap_or_default().subscription_idle;
        vec![("subscription_idle_ms", idle.as_millis() as u64)]
    })
}

framegate_adaptor_api::submit_bundled! {
    ProtocolPlugin {
        name: "eventmesh",
        mounts: &[
            Mount { name: "eventmesh", default: DefaultListener::Port(PORT), serve: Serve::Stream(open) },
            Mount {
                name: "eventmesh-http",
                default: DefaultListener::Port(HTTP_PORT),
                serve: Serve::Http(http::router),
            },
            Mount {
                name: "eventmesh-ws",
                default: DefaultListener::Off(WEBSOCKET_PORT),
                serve: Serve::Http(http::router),
            },
            Mount {
                name: "eventmesh-admin",
                default: DefaultListener::Off(ADMIN_PORT),
                serve: Serve::Http(http::admin::router),
            },
        ],
        check: |section| Settings::parse(section).map(|_| ()),
    }
}
