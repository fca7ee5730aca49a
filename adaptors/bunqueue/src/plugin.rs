//! Registers the adaptor, the listeners, the webhook task and the importer.

use std::sync::Arc;

use framegate_adaptor_api::codec::PrivateFilterPlugin;
use framegate_adaptor_api::payload::MSGPACK;
use framegate_adaptor_api::{
    AdaptorPlugin, DefaultListener, ImportPlugin, Mount, OpenImport, ProtocolPlugin, ReadablePlugin, Serve,
    Session, SessionContext, TaskPlugin, inventory,
};
use framegate_broker::JobResultCodec;

use crate::adaptor::{ADAPTOR, Bunqueue};
use crate::codec::{Raw, result, to_bounded_json};
use crate::http;
use crate::services::Services;
use crate::session::BunqueueSession;
use crate::settings::Settings;

/// bunqueue's default ports.
const PORT: u16 = 6789;
const HTTP_PORT: u16 = 6790;

fn open(context: &SessionContext) -> Box<dyn Session> {
    Box::new(BunqueueSession::new(context))
}

framegate_adaptor_api::submit_bundled! {
    AdaptorPlugin { name: ADAPTOR, build: || Arc::new(Bunqueue), headers: None }
}

// Stored options are only echoed to clients, so any well-formed value is safe.
framegate_adaptor_api::submit_bundled! {
    PrivateFilterPlugin::new(ADAPTOR, |options| crate::codec::Raw::parse(options).map(|_| options.into()))
}

framegate_adaptor_api::submit_bundled! {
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
        read: |data| Raw::parse(data).and_then(to_bounded_json),
    }
}

inventory::submit! {
    JobResultCodec::new(result::to_reply, result::from_reply)
}

#[cfg(feature = "import")]
const IMPORT: Option<OpenImport> = Some(crate::import::open);
#[cfg(not(feature = "import"))]
const IMPORT: Option<OpenImport> = None;

framegate_adaptor_api::submit_bundled! {
    ImportPlugin { protocol: ADAPTOR, open: IMPORT }
}

framegate_adaptor_api::submit_bundled! {
    TaskPlugin { protocol: ADAPTOR, start: |context| drop(Services::start(context)) }
}
