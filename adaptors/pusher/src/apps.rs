//! The table of a shard's apps, which follows the reloads of the configuration.

use std::sync::{Arc, Mutex, Once};

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::internal::{Reload, Reloads};
use framegate_adaptor_api::{HttpContext, ServerState, tokio, tracing};
use serde_json::Value;

use crate::NAME;
use crate::app::App;
use crate::membership::Membership;
use crate::settings::{self, AppSettings};

/// The apps of a shard, which all its listeners share.
pub(crate) struct Apps {
    apps: Mutex<Vec<Arc<App>>>,
    started: Once,
}

impl Apps {
    pub(crate) fn get(state: &ServerState, section: &Value) -> Arc<Self> {
        state.get_or_init(|| {
            let apps = read(section).unwrap_or_default();
            if apps.is_empty() {
                tracing::warn!(
                    "the Pusher listener refuses every client; add an app to protocols.pusher.apps"
                );
            }
            let apps = apps.into_iter().map(|settings| Arc::new(App::new(settings, state))).collect();
            Self { apps: Mutex::new(apps), started: Once::new() }
        })
    }

    /// Starts the apps and follows reloads, unless another listener has done so.
    pub(crate) fn start(self: &Arc<Self>, context: &HttpContext) {
        self.started.call_once(|| {
            let membership = context.state().get::<Membership>();
            membership.start(context);
            self.apps.locked().iter().for_each(|app| app.webhooks.start(context));
            self.share_webhooks(&membership);
            let reloader: Arc<dyn Reload> =
                Arc::new(Reloader { apps: Arc::clone(self), context: context.clone() });
            context.state().get::<Reloads>().subscribe(NAME, &reloader);
            let mut stopping = context.stopping.clone();
            // A task owns it, because a context in the server's state would form a reference cycle.
            tokio::spawn(async move {
                let _reloader = reloader;
                let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
            });
        });
    }

    pub(crate) fn find(&self, is_wanted: impl Fn(&AppSettings) -> bool) -> Option<Arc<App>> {
        self.apps.locked().iter().find(|app| is_wanted(&app.settings)).cloned()
    }

    fn share_webhooks(&self, membership: &Membership) {
        let webhooks =
            self.apps.locked().iter().map(|app| (app.id.clone(), Arc::clone(&app.webhooks))).collect();
        membership.set_webhooks(webhooks);
    }
}

/// The server has validated the section, but a secret's file may have disappeared since.
fn read(section: &Value) -> Option<Vec<AppSettings>> {
    settings::read(section).inspect_err(|error| tracing::error!("cannot read protocols.pusher: {error}")).ok()
}

struct Reloader {
    apps: Arc<Apps>,
    context: HttpContext,
}

impl Reload for Reloader {
    /// Keeps the apps that are unchanged. The clients of the others reconnect, so nothing that an old secret has
    /// authorized remains.
    fn reload(&self, section: &Value) {
        let Some(wanted) = read(section) else { return };
        let mut apps = self.apps.apps.locked();
        let mut previous = std::mem::take(&mut *apps);
        for settings in wanted {
            if let Some(index) = previous.iter().position(|app| app.settings == settings) {
                apps.push(previous.swap_remove(index));
            } else {
                let app = App::new(settings, self.context.state());
                app.webhooks.start(&self.context);
                apps.push(Arc::new(app));
            }
        }
        drop(apps);
        let membership = self.context.state().get::<Membership>();
        self.apps.share_webhooks(&membership);
        previous.iter().for_each(|app| app.retire());
        if !previous.is_empty() {
            membership.wake_sockets();
        }
    }
}
