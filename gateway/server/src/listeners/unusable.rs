//! Finds listeners that are configured, but that clients cannot use.

use std::net::IpAddr;

use jiff::Timestamp;

use super::plan::ListenerPlan;
use super::subject;
use crate::config::{Config, ConfigError, Origins, read_certificates};

/// Refuses a listener that has settings but no address, and two TCP or two UDP listeners on one port.
pub(crate) fn check_addresses(
    config: &Config,
    planned: &[ListenerPlan],
    origins: &Origins,
) -> Result<(), ConfigError> {
    let is_served = |name: &str| {
        planned
            .iter()
            .any(|plan| plan.name == name || plan.mounts().iter().any(|http| http.mount.name == name))
    };
    let mut sections = config.listeners.iter();
    if let Some((name, _)) = sections.find(|(name, section)| section.addr.is_none() && !is_served(name)) {
        let detail = "this listener has no default address; set \"IP:PORT\", or \"off\"";
        return Err(origins.error(&format!("listeners.{name}.addr"), "(unset)", detail));
    }
    for (index, plan) in planned.iter().enumerate() {
        if let Some(detail) = port_conflict(plan, &planned[..index]) {
            return Err(origins.error(
                &format!("listeners.{}.addr", plan.name),
                format!("\"{}\"", plan.addr),
                detail,
            ));
        }
    }
    Ok(())
}

/// Describes each expired certificate. Expiry is no error, because it must not stop the other listeners, or a reload
/// that removes a user. Blocks.
pub(crate) fn expired_certificates(planned: &[ListenerPlan]) -> Vec<String> {
    planned.iter().filter_map(expired_certificate).collect()
}

fn port_conflict(listener: &ListenerPlan, earlier: &[ListenerPlan]) -> Option<String> {
    // `[::]` usually takes the port for IPv4 too.
    let covers = |a: IpAddr, b: IpAddr| a == b || (a.is_unspecified() && (a.is_ipv6() || b.is_ipv4()));
    let ip = listener.addr.ip();
    let port = listener.addr.port();
    let other = earlier.iter().find(|other| {
        port != 0
            && other.addr.port() == port
            && other.udp.is_some() == listener.udp.is_some()
            && (covers(ip, other.addr.ip()) || covers(other.addr.ip(), ip))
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
