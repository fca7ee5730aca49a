//! Routes, including relays and bridges. An export omits those of the configuration file, and finished ones.

use framegate_adaptor_api::internal::route_hooks;
use framegate_adaptor_api::payload::Converter;
use framegate_broker::BrokerError;
use framegate_broker::routes::relay::ROUTES_MAX;
use framegate_broker::routes::{
    Endpoint, RemoteUrl, RouteError, RouteOrigin, RouteSpec, RouteState, Routes, validate,
};
use framegate_management::Error;
use serde_json::{Value, json};

use super::{Kind, Scope};
use crate::management::definitions::{OMITTED, missing_secret, read_entry, unrestricted};

pub(super) struct Route {
    spec: RouteSpec,
    is_configured: bool,
    is_finished: bool,
}

impl Route {
    /// Drops a default name, which may be longer than a given one can be.
    fn new(mut spec: RouteSpec) -> Self {
        let name = spec.name.take();
        spec.name = name.filter(|name| *name != spec.name());
        Self { spec, is_configured: false, is_finished: false }
    }
}

impl Kind for Route {
    const SECTION: &'static str = "framegate_routes";
    const NOUN: &'static str = "route";
    const MAX: usize = ROUTES_MAX;

    fn from_json(entry: &Value) -> Result<Self, String> {
        read_entry(entry).map(Self::new)
    }

    fn to_json(&self, has_secrets: bool) -> Value {
        route_entry(&self.spec, has_secrets)
    }

    fn name(&self) -> String {
        self.spec.name()
    }

    fn is_exported(&self) -> bool {
        !self.is_configured && !self.is_finished
    }

    async fn list(scope: Scope<'_>) -> Result<Vec<Self>, Error> {
        let routes = match scope.shard.state().get::<Routes>().list(&unrestricted(), scope.vhost).await {
            // The routes of a vhost start a moment after its creation.
            Err(RouteError::Broker(BrokerError::NotFound { .. })) => Vec::new(),
            result => result?,
        };
        let routes = routes.into_iter().filter(|route| route.state != RouteState::Draining);
        Ok(Vec::from_iter(routes.map(|route| Self {
            is_configured: route.origin == RouteOrigin::Config,
            is_finished: route.state == RouteState::Finished,
            ..Self::new(route.spec)
        })))
    }

    fn resolve(&mut self, current: Option<&Self>, scope: Scope<'_>) -> Result<(), String> {
        let spec = &mut self.spec;
        spec.vhost = Some(scope.vhost.to_string());
        for other in [&mut spec.from_vhost, &mut spec.to_vhost] {
            other.take_if(|other| *scope.vhost == other.as_str());
        }
        let stored = current.map(|current| &current.spec);
        restore_password("from_url", &mut spec.from_url, stored.and_then(|spec| spec.from_url.as_ref()))?;
        restore_password("to_url", &mut spec.to_url, stored.and_then(|spec| spec.to_url.as_ref()))?;
        if stored == Some(spec) {
            return Ok(());
        }
        if current.is_some_and(|current| current.is_configured) {
            return Err("the configuration file defines it with other settings; change it there".to_owned());
        }
        if let Endpoint::Exchange(name) = &spec.from
            && spec.own_endpoints()[0]
            && !scope.exchanges.contains(name)
        {
            return Err(format!("exchange '{name}' does not exist, and the file does not define it"));
        }
        check(std::slice::from_ref(spec), scope).map_err(|(_, error)| error.to_string())
    }

    fn check_all(changed: &[Self], kept: &[&Self], scope: Scope<'_>) -> Result<(), String> {
        let running = kept.iter().copied().filter(|route| !route.is_finished).chain(changed);
        let specs = Vec::from_iter(running.map(|route| route.spec.clone()));
        check(&specs, scope).map_err(|(index, error)| format!("route '{}': {error}", specs[index].name()))
    }

    async fn put_all(changed: Vec<Self>, scope: Scope<'_>) -> Result<(), Error> {
        let routes = scope.shard.state().get::<Routes>();
        routes.add_vhost(scope.vhost).await?;
        Ok(routes.put_all(scope.vhost, &Vec::from_iter(changed.into_iter().map(|route| route.spec))).await?)
    }
}

pub(in crate::management::definitions) fn route_entry(spec: &RouteSpec, has_secrets: bool) -> Value {
    let mut entry = json!(spec);
    for (member, url) in [("from_url", &spec.from_url), ("to_url", &spec.to_url)] {
        if let Some(url) = url {
            entry[member] = if has_secrets { url.expose().into() } else { url.without_password().into() };
        }
    }
    if let Value::Object(members) = &mut entry {
        members.retain(|_, value| !value.is_null());
    }
    entry
}

fn check(specs: &[RouteSpec], scope: Scope<'_>) -> Result<(), (usize, RouteError)> {
    validate(specs, &[scope.vhost.to_string()], &route_hooks(Converter::default()))
}

/// A stored password is used only with its own URL, so that an edited file cannot send it to another host.
fn restore_password(
    member: &str,
    url: &mut Option<RemoteUrl>,
    stored: Option<&RemoteUrl>,
) -> Result<(), String> {
    if let Some(url) = url.as_mut().filter(|url| url.expose().contains(&format!("{OMITTED}@"))) {
        let stored = stored.filter(|stored| stored.without_password() == url.expose());
        *url = stored.ok_or_else(|| missing_secret(&format!("the password in {member}")))?.clone();
    }
    Ok(())
}
