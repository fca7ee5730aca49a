//! Registers the adaptor and the `amqp`, `amqps` and `amqp-http` listeners.

use std::sync::Arc;

use framegate_adaptor_api::codec::PrivateFilterPlugin;
use framegate_adaptor_api::{
    AdaptorPlugin, DefaultListener, Mount, ProtocolPlugin, Serve, Session, SessionContext, inventory,
};
use framegate_broker::{DeathHeaderPlugin, UserHeaderPlugin};

use crate::adaptor::Amqp;
use crate::headers::{self, ADAPTOR};
use crate::management;
use crate::session::AmqpSession;
use crate::settings::Settings;

const PORT: u16 = 5672;
const SECURE_PORT: u16 = 5671;
const MANAGEMENT_PORT: u16 = 15672;

fn open(context: &SessionContext) -> Box<dyn Session> {
    Box::new(AmqpSession::new(context))
}

framegate_adaptor_api::submit_bundled! {
    AdaptorPlugin { name: ADAPTOR, build: || Arc::new(Amqp), headers: Some(headers::read) }
}

inventory::submit! {
    UserHeaderPlugin::new(ADAPTOR, headers::replace_user)
        .with_condition(|| framegate_adaptor_api::host::Bundled::is_active(env!("CARGO_PKG_NAME")))
}
inventory::submit! { DeathHeaderPlugin::new(crate::deaths::read) }
framegate_adaptor_api::submit_bundled! { PrivateFilterPlugin::new(ADAPTOR, crate::private_filter::filter) }

framegate_adaptor_api::submit_bundled! {
    ProtocolPlugin {
        name: ADAPTOR,
        mounts: &[
            Mount::stream(ADAPTOR, DefaultListener::Port(PORT), open),
            Mount::stream("amqps", DefaultListener::Secure(SECURE_PORT), open),
            Mount {
                name: management::LISTENER,
                default: DefaultListener::Off(MANAGEMENT_PORT),
                serve: Serve::Site(management::router),
            },
        ],
        check: |section| Settings::parse(section).map(|_| ()),
    }
}
