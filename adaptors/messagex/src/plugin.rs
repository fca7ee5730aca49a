//! Registers the adaptor and the `messagex` and `messagex-http` listeners.

use std::sync::Arc;

use framegate_adaptor_api::codec::PrivateFilterPlugin;
use framegate_adaptor_api::{
    AdaptorPlugin, DefaultListener, Mount, ProtocolPlugin, Serve, Session, SessionContext, inventory,
};
use framegate_broker::UserHeaderPlugin;

use crate::adaptor::Messagex;
use crate::headers::{self, ADAPTOR};
use crate::http;
use crate::session::MessagexSession;
use crate::settings::Settings;

/// The default ports are those of the MessageX broker.
const PORT: u16 = 5678;
const HTTP_PORT: u16 = 3000;

fn open(context: &SessionContext) -> Box<dyn Session> {
    Box::new(MessagexSession::new(context))
}

framegate_adaptor_api::submit_bundled! {
    AdaptorPlugin { name: ADAPTOR, build: || Arc::new(Messagex), headers: Some(headers::read) }
}

inventory::submit! {
    UserHeaderPlugin::new(ADAPTOR, headers::replace_user)
        .with_condition(|| framegate_adaptor_api::host::Bundled::is_active(env!("CARGO_PKG_NAME")))
}
framegate_adaptor_api::submit_bundled! { PrivateFilterPlugin::new(ADAPTOR, crate::private_filter::filter) }

framegate_adaptor_api::submit_bundled! {
    ProtocolPlugin {
        name: ADAPTOR,
        mounts: &[
            Mount { name: ADAPTOR, default: DefaultListener::Port(PORT), serve: Serve::Stream(open) },
            Mount {
                name: "messagex-http",
                default: DefaultListener::Off(HTTP_PORT),
                serve: Serve::Http(http::router),
            },
        ],
        check: |section| Settings::parse(section).map(|_| ()),
    }
}
