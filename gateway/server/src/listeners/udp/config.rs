//! Checks the keys that depend on whether a listener is UDP.

use framegate_adaptor_api::{Protocol, Serve};

use super::limits::{IDLE_TIMEOUT_MS_MAX, IDLE_TIMEOUT_MS_MIN};
use crate::config::{Config, ConfigError, Origins, UdpSection};

/// Returns the effective settings of the listener `name`, or `None` if it is not UDP.
pub(crate) fn settings(protocols: &[&Protocol], config: &Config, name: &str) -> Option<UdpSection> {
    let section = config.listeners.get(name);
    let kind = section.and_then(|section| section.kind.as_deref()).unwrap_or(name);
    let mut mounts = protocols.iter().flat_map(|protocol| protocol.mounts);
    let is_udp = mounts.any(|mount| mount.name == kind && matches!(mount.serve, Serve::Datagram(_)));
    is_udp.then(|| section.and_then(|section| section.udp).unwrap_or_default())
}

/// Refuses the keys that would have no effect, and values that are out of range.
pub(crate) fn check(protocols: &[&Protocol], config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    for (name, section) in &config.listeners {
        let refuse = |key: &str, value: &str, detail: &str| {
            Err(origins.error(&format!("listeners.{name}.{key}"), value, detail))
        };
        let Some(udp) = settings(protocols, config, name) else {
            if section.udp.is_some() {
                return refuse("udp", "{..}", "applies only to UDP listeners");
            }
            continue;
        };
        if section.tls.is_some() {
            return refuse("tls", "{..}", "a UDP listener has no TLS; remove it, or use a TCP listener");
        }
        if section.proxy_protocol.is_some() {
            return refuse("proxy_protocol", "{..}", "a UDP listener has no PROXY protocol; remove it");
        }
        if !(IDLE_TIMEOUT_MS_MIN..=IDLE_TIMEOUT_MS_MAX).contains(&udp.idle_timeout_ms) {
            let detail = format!("must be from {IDLE_TIMEOUT_MS_MIN} to {IDLE_TIMEOUT_MS_MAX}");
            return refuse("udp.idle_timeout_ms", &udp.idle_timeout_ms.to_string(), &detail);
        }
        if udp.amplification_max == 0 {
            return refuse("udp.amplification_max", "0", "must be from 1 to 65535");
        }
    }
    Ok(())
}
