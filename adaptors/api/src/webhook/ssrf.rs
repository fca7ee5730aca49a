//! Protection against server-side request forgery (SSRF).
//!
//! Outbound requests may reach public addresses and the networks that the operator lists. The connector
//! checks the resolved address that it connects to, so DNS rebinding cannot bypass the filter.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// A network in CIDR notation, such as `10.0.0.0/8`, or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IpNetwork(IpNet);

impl IpNetwork {
    const fn v4(a: u8, b: u8, c: u8, d: u8, bits: u8) -> Self {
        Self(IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), bits)))
    }

    const fn v6(high: u16, next: u16, bits: u8) -> Self {
        Self(IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(high, next, 0, 0, 0, 0, 0, 0), bits)))
    }

    /// Returns whether the network contains `address`.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }
}

impl FromStr for IpNetwork {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || match text.split_once('/') {
            Some((address, bits)) => IpNet::new(address.parse().ok()?, bits.parse().ok()?).ok(),
            None => text.parse::<IpAddr>().ok().map(IpNet::from),
        };
        parse().map(Self).ok_or_else(|| {
            format!("invalid network {text:?}: expected an IP address or a range such as 10.0.0.0/8")
        })
    }
}

/// Non-public IPv4 ranges, from the IANA special-purpose registry.
const V4: [(IpNetwork, &str); 15] = [
    (IpNetwork::v4(0, 0, 0, 0, 8), "this network"),
    (IpNetwork::v4(10, 0, 0, 0, 8), "private"),
    (IpNetwork::v4(100, 64, 0, 0, 10), "shared by a provider"),
    (IpNetwork::v4(127, 0, 0, 0, 8), "loopback"),
    (IpNetwork::v4(169, 254, 0, 0, 16), "link-local"),
    (IpNetwork::v4(172, 16, 0, 0, 12), "private"),
    (IpNetwork::v4(192, 0, 0, 0, 24), "reserved"),
    (IpNetwork::v4(192, 0, 2, 0, 24), "for documentation"),
    (IpNetwork::v4(192, 88, 99, 0, 24), "a relay"),
    (IpNetwork::v4(192, 168, 0, 0, 16), "private"),
    (IpNetwork::v4(198, 18, 0, 0, 15), "for benchmarks"),
    (IpNetwork::v4(198, 51, 100, 0, 24), "for documentation"),
    (IpNetwork::v4(203, 0, 113, 0, 24), "for documentation"),
    (IpNetwork::v4(224, 0, 0, 0, 4), "multicast"),
    (IpNetwork::v4(240, 0, 0, 0, 4), "reserved"),
];

/// Non-public ranges inside the IPv6 global unicast range.
const V6: [(IpNetwork, &str); 4] = [
    (IpNetwork::v6(0x2001, 0, 23), "reserved"),
    (IpNetwork::v6(0x2001, 0x0db8, 32), "for documentation"),
    (IpNetwork::v6(0x2002, 0, 16), "a tunnel"),
    (IpNetwork::v6(0x3fff, 0, 20), "for documentation"),
];

/// IPv6 global unicast. All other addresses are local, multicast or unassigned.
const GLOBAL: IpNetwork = IpNetwork::v6(0x2000, 0, 3);
/// The well-known NAT64 prefix (RFC 6052).
const NAT64: IpNetwork = IpNetwork::v6(0x0064, 0xff9b, 96);

/// The error for an address that an [`AddressFilter`] rejects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{address} is not allowed: it is {why}")]
pub struct AddressRefused {
    /// The rejected address.
    pub address: IpAddr,
    /// The kind of address, such as `loopback`.
    pub why: &'static str,
}

/// Decides which IP addresses outbound requests may connect to.
///
/// ```
/// use framegate_adaptor_api::webhook::AddressFilter;
///
/// let filter = AddressFilter::new(vec!["10.1.0.0/16".parse()?]);
/// assert!(filter.check([10, 1, 2, 3].into()).is_ok());
/// assert!(filter.check([10, 2, 0, 1].into()).is_err());
/// # Ok::<(), String>(())
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressFilter {
    allowed: Vec<IpNetwork>,
}

impl AddressFilter {
    /// Creates a filter that permits public addresses and the `allowed` networks.
    #[must_use]
    pub fn new(allowed: Vec<IpNetwork>) -> Self {
        Self { allowed }
    }

    /// Checks an address. An IPv6 address that embeds an IPv4 address is checked as the latter.
    ///
    /// # Errors
    /// Fails if the address is neither public nor listed.
    pub fn check(&self, address: IpAddr) -> Result<(), AddressRefused> {
        let effective = embedded_ipv4(address).map_or(address, IpAddr::V4);
        if self.allowed.iter().any(|network| network.contains(address) || network.contains(effective)) {
            return Ok(());
        }
        match special_purpose(effective) {
            Some(why) => Err(AddressRefused { address, why }),
            None => Ok(()),
        }
    }
}

/// Extracts a mapped (`::ffff:a.b.c.d`) or translated (`64:ff9b::a.b.c.d`) IPv4 address.
fn embedded_ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    let IpAddr::V6(address) = address else { return None };
    let last = Ipv4Addr::from((u128::from(address) & u128::from(u32::MAX)) as u32);
    let mapped = address.to_ipv4_mapped();
    mapped.or_else(|| NAT64.contains(IpAddr::V6(address)).then_some(last))
}

/// Describes a non-public address. Returns `None` for a public one.
fn special_purpose(address: IpAddr) -> Option<&'static str> {
    let listed = |table: &[(IpNetwork, &'static str)]| {
        table.iter().find(|(network, _)| network.contains(address)).map(|(_, purpose)| *purpose)
    };
    match address {
        IpAddr::V4(_) => listed(&V4),
        IpAddr::V6(v6) if v6.is_loopback() => Some("loopback"),
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Some("link-local"),
        IpAddr::V6(v6) if v6.is_unique_local() => Some("private"),
        IpAddr::V6(v6) if v6.is_multicast() => Some("multicast"),
        IpAddr::V6(_) if !GLOBAL.contains(address) => Some("not global"),
        IpAddr::V6(_) => listed(&V6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(filter: &AddressFilter, address: &str) -> Option<&'static str> {
        filter.check(address.parse().unwrap()).err().map(|refused| refused.why)
    }

    #[test]
    fn default_filter_allows_only_public_addresses() {
        let filter = AddressFilter::default();
        for public in [
            "1.1.1.1",
            "9.255.255.255",
            "11.0.0.0",
            "100.63.255.255",
            "100.128.0.0",
            "126.255.255.255",
            "128.0.0.0",
            "169.253.255.255",
            "169.255.0.0",
            "172.15.255.255",
            "172.32.0.0",
            "192.167.255.255",
            "192.169.0.0",
            "198.17.255.255",
            "198.20.0.0",
            "223.255.255.255",
            "2606:4700::1111",
            "2001:200::1",
            "2a00::1",
            "::ffff:1.1.1.1",
            "64:ff9b::101:101",
        ] {
            assert_eq!(rejection(&filter, public), None, "{public}");
        }
        for (address, reason) in [
            ("0.0.0.0", "this network"),
            ("0.1.2.3", "this network"),
            ("10.0.0.1", "private"),
            ("100.64.0.1", "shared by a provider"),
            ("127.0.0.1", "loopback"),
            ("127.255.255.254", "loopback"),
            ("169.254.169.254", "link-local"),
            ("172.16.0.1", "private"),
            ("172.31.255.255", "private"),
            ("192.0.0.192", "reserved"),
            ("192.0.2.1", "for documentation"),
            ("192.168.1.1", "private"),
            ("198.19.0.1", "for benchmarks"),
            ("198.51.100.7", "for documentation"),
            ("203.0.113.7", "for documentation"),
            ("224.0.0.1", "multicast"),
            ("255.255.255.255", "reserved"),
            ("::", "not global"),
            ("::1", "loopback"),
            ("::7f00:1", "not global"),
            ("::ffff:127.0.0.1", "loopback"),
            ("::ffff:169.254.169.254", "link-local"),
            ("::ffff:10.1.2.3", "private"),
            ("64:ff9b::7f00:1", "loopback"),
            ("64:ff9b::a9fe:a9fe", "link-local"),
            ("64:ff9b:1::1", "not global"),
            ("100::1", "not global"),
            ("2001::1", "reserved"),
            ("2001:db8::1", "for documentation"),
            ("2002:7f00:1::", "a tunnel"),
            ("3fff::1", "for documentation"),
            ("fc00::1", "private"),
            ("fd00:ec2::254", "private"),
            ("fe80::1", "link-local"),
            ("fec0::1", "not global"),
            ("ff02::1", "multicast"),
            ("5f00::1", "not global"),
        ] {
            assert_eq!(rejection(&filter, address), Some(reason), "{address}");
        }
    }

    #[test]
    fn listed_networks_are_allowed() {
        let networks = ["127.0.0.1", "10.1.0.0/16", "fd00::/8"].map(|text| text.parse().unwrap());
        let filter = AddressFilter::new(networks.to_vec());
        for listed in ["127.0.0.1", "10.1.255.255", "fd12::1", "::ffff:127.0.0.1", "8.8.8.8"] {
            assert_eq!(rejection(&filter, listed), None, "{listed}");
        }
        for (other, reason) in [("127.0.0.2", "loopback"), ("10.2.0.0", "private"), ("fc00::1", "private")] {
            assert_eq!(rejection(&filter, other), Some(reason));
        }
        let everything: [IpNetwork; 2] = ["0.0.0.0/0", "::/0"].map(|text| text.parse().unwrap());
        let filter = AddressFilter::new(everything.to_vec());
        assert_eq!((rejection(&filter, "169.254.169.254"), rejection(&filter, "::1")), (None, None));
    }

    #[test]
    fn parse_error_quotes_the_invalid_network() {
        for text in
            ["", "localhost", "10.0.0.0/33", "::/129", "10.0.0/8", "010.0.0.0/8", "10.0.0.0/", "10.0.0.0/x"]
        {
            assert!(text.parse::<IpNetwork>().unwrap_err().contains(text), "{text}");
        }
    }
}
