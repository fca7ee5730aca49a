//! Warnings about listeners that are configured, but that clients cannot use.

use std::net::IpAddr;

use jiff::Timestamp;

use super::plan::ListenerPlan;
use super::subject;
use crate::config::{Config, read_certificates};

/// Warns of each listener that stays off because it has no address, of each port conflict, and of each expired
/// certificate. Blocks.
pub(crate) fn warnings(config: &Config, planned: &[ListenerPlan]) -> Vec<String> {
    let is_served = |name: &str| {
        planned
            .iter()
            .any(|plan| plan.name == name || plan.mounts().iter().any(|http| http.mount.name == name))
    };
    let off = config.listeners.iter().filter(|(name, section)| section.addr.is_none() && !is_served(name));
    off.map(|(name, _)| format!("listeners.{name} has no address, so it stays off; add addr = \"IP:PORT\""))
        .chain(planned.iter().enumerate().filter_map(|(index, plan)| port_conflict(plan, &planned[..index])))
        .chain(planned.iter().filter_map(expired_certificate))
        .collect()
}

fn port_conflict(listener: &ListenerPlan, earlier: &[ListenerPlan]) -> Option<String> {
    // `[::]` usually takes the port for IPv4 too.
    let covers = |a: IpAddr, b: IpAddr| a == b || (a.is_unspecified() && (a.is_ipv6() || b.is_ipv4()));
    let ip = listener.addr.ip();
    let port = listener.addr.port();
    let other = earlier.iter().find(|other| {
        port != 0 && other.addr.port() == port && (covers(ip, other.addr.ip()) || covers(other.addr.ip(), ip))
    })?;
    Some(format!(
        "listeners.{} and listeners.{} both use port {port}; give one of them another addr",
        other.name, listener.name
    ))
}

fn expired_certificate(listener: &ListenerPlan) -> Option<String> {
    // A pipe can be read only once.
    let file = listener.tls.as_ref().map(|tls| &tls.certificate_file).filter(|file| file.is_file())?;
    let chain = read_certificates(file).ok()?;
    let expiry = chain.first().and_then(|certificate| subject::expiry(certificate))?;
    (expiry < Timestamp::now()).then(|| {
        format!(
            "listeners.{}.tls.certificate_file: {file:?} expired at {expiry}; renew it, and send SIGHUP",
            listener.name
        )
    })
}
