//! Imports dynamic shovels as routes. Their URIs contain passwords, so no message quotes one.
//!
//! The route always waits for confirms, always reconnects, and does not route by `CC`. It uses the first URI
//! of a list, and a URI without a host means this server. `src-delete-after: queue-length` becomes
//! `until_empty` with `only_existing`, and every import runs such a shovel again once it has finished. Queue
//! arguments, forward headers and publish properties only cause warnings.
//!
//! A shovel is skipped with a warning if it uses AMQP 1.0, a URI with a user but no host, an unknown URI
//! parameter or a numeric `src-delete-after`. It is also skipped if it names a stream of its vhost, closes a
//! cycle, names no destination for a queue, or needs permissions that the importing user lacks.

use std::collections::HashSet;

use framegate_adaptor_api::internal::route_hooks;
use framegate_adaptor_api::payload::Converter;
use framegate_broker::routes::relay::{ROUTES_MAX, check_relays};
use framegate_broker::routes::{Endpoint, RemoteUrl, RouteOrigin, RouteSpec, RouteState, Routes, validate};
use framegate_broker::{Name, Principal};
use framegate_management::{Error, Management};
use serde_json::Value;

use super::document::VhostEntries;
use super::findings::{Findings, concealed_differences};
use super::kinds::route_entry;
use super::unrestricted;
use crate::client::local_vhost;
use crate::management::fields::Fields;

/// The component of a shovel's runtime parameter.
pub(super) const COMPONENT: &str = "shovel";
/// The settings that are read below, or that change nothing about the messages.
const KNOWN: [&str; 15] = [
    "src-uri",
    "src-protocol",
    "src-queue",
    "src-exchange",
    "src-exchange-key",
    "src-prefetch-count",
    "src-delete-after",
    "dest-uri",
    "dest-protocol",
    "dest-queue",
    "dest-exchange",
    "dest-exchange-key",
    "prefetch-count",
    "delete-after",
    "reconnect-delay",
];

/// Removes, with a warning, the shovels whose routes `principal` may not add. They do not fail the import,
/// because its file may be what grants the permissions.
pub(super) fn retain_permitted(
    principal: &Principal,
    vhost: &Name,
    shovels: &mut Vec<Value>,
    findings: &mut Findings,
) {
    shovels.retain(|shovel| {
        let name = shovel["name"].as_str().unwrap_or_default();
        // `import` reports a shovel that cannot be converted.
        let Ok(spec) = convert(name, vhost, Fields(&shovel["value"]), &mut Vec::new()) else { return true };
        let result = principal.check_vhost(vhost).and_then(|()| spec.authorize(principal));
        if let Err(error) = &result {
            findings.warnings.push(format_args!("shovel '{name:.255}' in vhost '{vhost}': skipped: {error}"));
        }
        result.is_ok()
    });
}

/// Checks the shovels of a vhost and, with `apply`, adds their routes. One that no route can express is
/// skipped with a warning. The shovels must have passed [`retain_permitted`].
pub(super) async fn import(
    shard: &Management,
    vhost: &Name,
    VhostEntries { shovels, updates_existing, .. }: &VhostEntries,
    streams: &HashSet<Name>,
    apply: bool,
    findings: &mut Findings,
) -> Result<(), Error> {
    if shovels.is_empty() {
        return Ok(());
    }
    let routes = shard.state().get::<Routes>();
    let principal = unrestricted();
    if apply {
        // The import may have created the vhost a moment ago.
        routes.add_vhost(vhost).await?;
    }
    // RabbitMQ deletes a shovel that has finished, so its route is in the way of no other.
    let mut existing = Vec::new();
    let mut finished = HashSet::new();
    let mut replaceable = HashSet::new();
    for route in routes.list(&principal, vhost).await.unwrap_or_default() {
        match route.state {
            RouteState::Draining => {}
            RouteState::Finished if route.origin == RouteOrigin::Api => {
                finished.insert(route.spec.name());
            }
            _ => {
                if *updates_existing && route.origin == RouteOrigin::Api {
                    replaceable.insert(route.spec.name());
                }
                existing.push(route.spec);
            }
        }
    }
    let hooks = route_hooks(Converter::default());
    for shovel in shovels {
        let name = shovel["name"].as_str().unwrap_or_default();
        let mut notes = Vec::new();
        let mut replaces = false;
        let route = convert(name, vhost, Fields(&shovel["value"]), &mut notes).and_then(|spec| {
            validate(std::slice::from_ref(&spec), &[vhost.to_string()], &hooks)
                .map_err(|(_, error)| error.to_string())?;
            check_streams(&spec, streams)?;
            let index = existing.iter().position(|route| route.name == spec.name);
            match index.map(|index| (index, &existing[index])) {
                Some((_, route)) if *route == spec => {}
                Some((index, route)) if replaceable.remove(name) => {
                    let others = existing.iter().filter(|other| other.name != spec.name);
                    check_relays(others.collect(), &spec, &hooks).map_err(|error| error.to_string())?;
                    let [whole, shown] =
                        [true, false].map(|all| [route, &spec].map(|spec| route_entry(spec, all)));
                    let differences = concealed_differences(whole.each_ref(), shown.each_ref());
                    findings.change("route", name, Some(vhost), Some(differences));
                    existing[index] = spec.clone();
                    replaces = true;
                }
                Some(_) => {
                    findings.kept.push(format!("shovel '{name}' in vhost '{vhost}'"));
                    return Err("a route of that name exists with other settings".to_owned());
                }
                None if existing.len() >= ROUTES_MAX => {
                    return Err(format!("a vhost has at most {ROUTES_MAX} routes"));
                }
                None => {
                    check_relays(existing.iter().collect(), &spec, &hooks)
                        .map_err(|error| error.to_string())?;
                    findings.change("route", name, Some(vhost), None);
                    existing.push(spec.clone());
                }
            }
            Ok(spec)
        });
        match route {
            Ok(spec) if apply && replaces => routes.put_all(vhost, &[spec]).await?,
            Ok(spec) if apply => {
                if finished.remove(name) {
                    routes.delete(&principal, vhost, name, false).await?;
                }
                routes.add_unbound(&principal, spec).await?;
            }
            Ok(_) => {}
            Err(reason) => notes = vec![format!("skipped: {reason}")],
        }
        for note in notes {
            findings.warnings.push(format_args!("shovel '{name:.255}' in vhost '{vhost}': {note}"));
        }
    }
    Ok(())
}

/// Refuses a stream of the route's own vhost. A route would treat it as a topic, which has other effects.
fn check_streams(spec: &RouteSpec, streams: &HashSet<Name>) -> Result<(), String> {
    for (endpoint, is_own) in [&spec.from, &spec.to].into_iter().zip(spec.own_endpoints()) {
        if let Endpoint::Queue(name) = endpoint
            && is_own
            && streams.contains(name)
        {
            return Err(format!("'{name}' is a stream; add a route with topic:{name} instead"));
        }
    }
    Ok(())
}

fn convert(
    name: &str,
    vhost: &Name,
    shovel: Fields<'_>,
    notes: &mut Vec<String>,
) -> Result<RouteSpec, String> {
    let text = |key| shovel.text(key);
    let declared = |name| Name::declared(name).map_err(|error| error.to_string());
    let (from, from_key) = match (text("src-queue")?, text("src-exchange")?) {
        (Some(queue), _) => (Endpoint::Queue(declared(queue)?), None),
        (_, Some(exchange)) => {
            (Endpoint::Exchange(declared(exchange)?), Some(text("src-exchange-key")?.unwrap_or("")))
        }
        _ => return Err("it has neither src-queue nor src-exchange".to_owned()),
    };
    let (to, to_key) = match (text("dest-queue")?, text("dest-exchange")?, text("dest-exchange-key")?) {
        // The protocol `local` enqueues directly, so a message keeps its exchange and key.
        (Some(queue), ..) if text("dest-protocol")? == Some("local") => {
            (Endpoint::Queue(declared(queue)?), None)
        }
        // Any other shovel publishes through the default exchange, and the queue may dead-letter by that key.
        (Some(queue), ..) | (None, Some(""), Some(queue)) => (Endpoint::Queue(declared(queue)?), Some(queue)),
        (None, Some(exchange), key) if !exchange.is_empty() => (Endpoint::Exchange(declared(exchange)?), key),
        // Without a destination, a message goes to the exchange that it was published to.
        (None, None, key) if from_key.is_some() => (from.clone(), key),
        _ => return Err("a route needs dest-queue or a named dest-exchange".to_owned()),
    };
    let mut spec = RouteSpec::new(from, to);
    spec.name = Some(name.to_owned());
    spec.vhost = Some(vhost.to_string());
    spec.from_key = from_key.map(str::to_owned);
    spec.to_key = to_key.map(str::to_owned);
    (spec.from_url, spec.from_vhost) = locate(shovel, "src", vhost, notes)?;
    (spec.to_url, spec.to_vhost) = locate(shovel, "dest", vhost, notes)?;
    // RabbitMQ still accepts these two settings without their prefix.
    let either = |key: &str| shovel.get(&format!("src-{key}")).or(shovel.get(key));
    spec.until_empty = match either("delete-after") {
        None => false,
        Some(value) if value == "never" => false,
        Some(value) if value == "queue-length" => true,
        Some(_) => return Err("a route cannot stop after a number of messages".to_owned()),
    };
    spec.only_existing = spec.until_empty;
    let prefetch = either("prefetch-count").and_then(Value::as_u64).filter(|count| *count > 0);
    spec.prefetch = prefetch.map(|count| u16::try_from(count).unwrap_or(u16::MAX));
    for (key, value) in shovel.members().filter(|(key, _)| !KNOWN.contains(key)) {
        let is_default = value == false
            || value.as_object().is_some_and(serde_json::Map::is_empty)
            || (key == "ack-mode" && value == "on-confirm");
        notes.extend((!is_default).then(|| format!("{key:.80} is not enforced")));
    }
    Ok(spec)
}

/// Returns the URL of one end, or its vhost if that is another one of this server.
fn locate(
    shovel: Fields<'_>,
    end: &str,
    own: &Name,
    notes: &mut Vec<String>,
) -> Result<(Option<RemoteUrl>, Option<String>), String> {
    if let Some(protocol) =
        shovel.text(&format!("{end}-protocol"))?.filter(|name| !matches!(*name, "amqp091" | "local"))
    {
        return Err(format!("the protocol {protocol:.40} is not supported"));
    }
    let uri = match shovel.get(&format!("{end}-uri")) {
        Some(Value::Array(uris)) => {
            notes.extend((uris.len() > 1).then(|| format!("only the first {end}-uri is used")));
            uris.first()
        }
        uri => uri,
    };
    let uri = uri.and_then(Value::as_str).ok_or_else(|| format!("it has no {end}-uri"))?;
    Ok(match local_vhost(uri) {
        // RabbitMQ runs such a shovel with that user's permissions, which a local route would exceed.
        Some(_) if uri.split('/').nth(2).is_some_and(|authority| authority.contains('@')) => {
            return Err(format!(
                "its {end}-uri names a user but no host; add this server's host, or remove the user"
            ));
        }
        Some(vhost) => (None, Some(vhost).filter(|vhost| own != vhost.as_str())),
        None => (Some(RemoteUrl::new(uri)), None),
    })
}
