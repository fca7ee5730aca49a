//! What is registered: the adaptor, the listeners, and the import of what the original server kept.

use std::sync::Arc;

use framegate_adaptor_api::{
    AdaptorPlugin, DefaultListener, ImportPlugin, Mount, OpenImport, ProtocolPlugin, ReadablePlugin, Serve,
    Session, SessionContext, TaskPlugin, inventory,
};

use crate::adaptor::{ADAPTOR, Bunqueue, MSGPACK};
use crate::codec::{Whole, small_json, whole};
use crate::hook;
use crate::http;
use crate::session::BunqueueSession;
use crate::settings::Settings;

/// Ports of the original server.
const PORT: u16 = 6789;
const HTTP_PORT: u16 = 6790;

fn open(context: &SessionContext) -> Box<dyn Session> {
    Box::new(BunqueueSession::new(context))
}

inventory::submit! {
    AdaptorPlugin { name: ADAPTOR, build: || Arc::new(Bunqueue), headers: None }
}

inventory::submit! {
    ProtocolPlugin {
        name: ADAPTOR,
        mounts: &[
            Mount { name: ADAPTOR, default: DefaultListener::Port(PORT), serve: Serve::Stream(open) },
            Mount {
                name: "bunqueue-http",
                default: DefaultListener::Port(HTTP_PORT),
                serve: Serve::Site(http::router),
            },
        ],
        check: |section| Settings::read(section).map(drop),
    }
}

inventory::submit! {
    ReadablePlugin {
        media_type: MSGPACK,
        read: |data| match whole(data) {
            Some(Whole { raw, rest: [] }) => small_json(raw),
            _ => None,
        },
    }
}

#[cfg(feature = "import")]
const IMPORT: Option<OpenImport> = Some(crate::import::open);
#[cfg(not(feature = "import"))]
const IMPORT: Option<OpenImport> = None;

inventory::submit! {
    ImportPlugin { protocol: ADAPTOR, open: IMPORT }
}

inventory::submit! {
    TaskPlugin { protocol: ADAPTOR, start: hook::start }
}
