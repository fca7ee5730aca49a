//! Validates webhook URLs at registration. The SSRF guard checks resolved addresses at delivery time.

use std::net::IpAddr;

use framegate_adaptor_api::webhook::{AddressFilter, Sink};

use crate::commands::utf16_len;
use crate::limits::WEBHOOK_URL_UNITS_MAX;

/// Returns bunqueue's error message if `url` is not allowed.
pub(crate) fn url_error(url: &str, address_filter: &AddressFilter) -> Option<String> {
    if url.is_empty() {
        return Some("Webhook URL is required".to_owned());
    }
    if utf16_len(url) > WEBHOOK_URL_UNITS_MAX {
        return Some(format!("Webhook URL too long (max {WEBHOOK_URL_UNITS_MAX} characters)"));
    }
    let Some((scheme, _)) = url.split_once("://") else { return Some("Invalid URL format".to_owned()) };
    if !["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
        return Some("Webhook URL must use http or https protocol".to_owned());
    }
    let Ok(sink) = Sink::parse(url, true) else { return Some("Invalid URL format".to_owned()) };
    let host = sink.host.trim_end_matches('.');
    if let Some(address) = sink.address() {
        return address_filter.check(address).err().map(|refused| address_error(address, refused.why));
    }
    if host == "localhost" || host.ends_with(".localhost") {
        let is_allowed =
            ["127.0.0.1", "::1"].iter().any(|ip| ip.parse().is_ok_and(|ip| address_filter.check(ip).is_ok()));
        return (!is_allowed).then(|| "Webhook URL cannot point to localhost".to_owned());
    }
    host.ends_with(".internal").then(|| "Webhook URL cannot point to cloud metadata endpoints".to_owned())
}

fn address_error(address: IpAddr, reason: &str) -> String {
    let target = match (address, reason) {
        (IpAddr::V4(ip), _) if ip.octets() == [127, 0, 0, 1] => "localhost",
        (IpAddr::V6(ip), _) if ip.is_loopback() => "localhost",
        (address, _) if address.is_unspecified() => "unspecified IP",
        (IpAddr::V4(_), "this network") => "unspecified IP",
        (IpAddr::V6(ip), "private") if ip.to_ipv4_mapped().is_none() => "private (ULA) IP",
        (_, "loopback") => "loopback IP",
        (_, "link-local") => "link-local IP",
        (_, "private") => "private IP",
        _ => return format!("Webhook URL cannot point to {address}: it is {reason}"),
    };
    format!("Webhook URL cannot point to {target}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_get_bunqueue_error_messages() {
        let check = |url: &str| url_error(url, &AddressFilter::default());
        for url in ["https://93.184.216.34/hook", "http://a.example:8080/x?y=1", "https://[2606:4700::1111]/"]
        {
            assert_eq!(check(url), None, "{url}");
        }
        for (url, text) in [
            ("", "Webhook URL is required"),
            ("nothing", "Invalid URL format"),
            ("http:///x", "Invalid URL format"),
            ("ftp://x", "Webhook URL must use http or https protocol"),
            ("http://127.0.0.1:9/x", "Webhook URL cannot point to localhost"),
            ("http://LOCALHOST/x", "Webhook URL cannot point to localhost"),
            ("http://a.localhost/x", "Webhook URL cannot point to localhost"),
            ("http://[::1]/x", "Webhook URL cannot point to localhost"),
            ("http://127.0.0.2/x", "Webhook URL cannot point to loopback IP"),
            ("http://[::ffff:127.0.0.1]/x", "Webhook URL cannot point to loopback IP"),
            ("http://10.1.2.3/x", "Webhook URL cannot point to private IP"),
            ("http://172.16.0.1/x", "Webhook URL cannot point to private IP"),
            ("http://192.168.0.1/x", "Webhook URL cannot point to private IP"),
            ("http://169.254.169.254/x", "Webhook URL cannot point to link-local IP"),
            ("http://[fe80::1]/x", "Webhook URL cannot point to link-local IP"),
            ("http://[fd00::1]/x", "Webhook URL cannot point to private (ULA) IP"),
            ("http://0.0.0.0/x", "Webhook URL cannot point to unspecified IP"),
            ("http://[::]/x", "Webhook URL cannot point to unspecified IP"),
            ("http://metadata.google.internal/x", "Webhook URL cannot point to cloud metadata endpoints"),
        ] {
            assert_eq!(check(url).as_deref(), Some(text), "{url}");
        }
        let url_of_length = |length: usize| format!("http://a.example/{}", "x".repeat(length - 17));
        assert_eq!(check(&url_of_length(WEBHOOK_URL_UNITS_MAX)), None);
        let longer = check(&url_of_length(WEBHOOK_URL_UNITS_MAX + 1));
        assert_eq!(longer.as_deref(), Some("Webhook URL too long (max 2048 characters)"));
    }

    #[test]
    fn configured_addresses_are_allowed() {
        let address_filter = AddressFilter::new(vec!["127.0.0.0/8".parse().unwrap()]);
        assert_eq!(url_error("http://127.0.0.1:9/x", &address_filter), None);
        assert_eq!(url_error("http://localhost:9/x", &address_filter), None);
        assert!(url_error("http://10.0.0.1/x", &address_filter).is_some());
    }
}
