//! Parses the header of the PROXY protocol, versions 1 and 2, without I/O.

use std::net::{IpAddr, SocketAddr};

const V1_SIGNATURE: &[u8] = b"PROXY ";
/// The longest line that the specification allows.
const V1_BYTES_MAX: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The signature, the version and command, the address family and transport, and the length of the rest.
const V2_FIXED_BYTES: usize = 16;
/// The longest header, including its extensions (TLVs). It equals HAProxy's default buffer size.
const V2_BYTES_MAX: usize = 16 * 1024;

/// What a proxy says about a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Header {
    /// The proxy opened the connection for itself, for example as a health check.
    Local,
    /// The client has no IP address, or the proxy does not know it.
    Unknown,
    Tcp {
        source: SocketAddr,
        destination: SocketAddr,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Parsed {
    Complete(Header),
    /// At least this many more bytes belong to the header.
    Incomplete(usize),
}

pub(super) fn has_signature(input: &[u8]) -> bool {
    input.starts_with(V1_SIGNATURE) || input.starts_with(V2_SIGNATURE)
}

/// Parses the bytes received so far. The caller reads only as many as `Incomplete` asks for, so the client's
/// own data stays in the socket.
pub(super) fn parse(input: &[u8]) -> Result<Parsed, String> {
    if input.starts_with(V1_SIGNATURE) {
        parse_v1(input)
    } else if input.starts_with(V2_SIGNATURE) {
        parse_v2(input)
    } else if V1_SIGNATURE.starts_with(input) || V2_SIGNATURE.starts_with(input) {
        Ok(Parsed::Incomplete(1))
    } else {
        Err(format!("expected a PROXY header, but the input starts with \"{}\"", input.escape_ascii()))
    }
}

fn parse_v1(input: &[u8]) -> Result<Parsed, String> {
    let invalid = || format!("invalid PROXY header \"{}\"", input.escape_ascii());
    if !input.ends_with(b"\n") {
        if input.len() >= V1_BYTES_MAX {
            return Err(format!("the PROXY header is longer than {V1_BYTES_MAX} bytes"));
        }
        return Ok(Parsed::Incomplete(1));
    }
    let line = String::from_utf8_lossy(input.strip_suffix(b"\r\n").ok_or_else(invalid)?);
    let header = match line.split(' ').collect::<Vec<_>>()[..] {
        [_, "UNKNOWN", ..] => Header::Unknown,
        [_, family @ ("TCP4" | "TCP6"), source, destination, source_port, destination_port] => {
            let address = |ip: &str, port: &str| {
                let ip = ip.parse().ok().filter(|ip: &IpAddr| ip.is_ipv4() == (family == "TCP4"))?;
                let port = port.parse().ok().filter(|_| !port.starts_with('+'))?;
                Some(SocketAddr::new(ip.to_canonical(), port))
            };
            Header::Tcp {
                source: address(source, source_port).ok_or_else(invalid)?,
                destination: address(destination, destination_port).ok_or_else(invalid)?,
            }
        }
        _ => return Err(invalid()),
    };
    Ok(Parsed::Complete(header))
}

fn parse_v2(input: &[u8]) -> Result<Parsed, String> {
    let Some((&[.., command, family, high, low], body)) = input.split_first_chunk::<V2_FIXED_BYTES>() else {
        return Ok(Parsed::Incomplete(V2_FIXED_BYTES - input.len()));
    };
    if !matches!(command, 0x20 | 0x21) {
        return Err(format!("invalid PROXY version and command {command:#04x}: expected 0x20 or 0x21"));
    }
    let length = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low]));
    if length > V2_BYTES_MAX {
        return Err(format!("the PROXY header has {length} bytes: expected at most {V2_BYTES_MAX}"));
    }
    if input.len() < length {
        return Ok(Parsed::Incomplete(length - input.len()));
    }
    let header = match (command, family) {
        (0x20, _) => Some(Header::Local),
        (_, 0x11) => addresses::<4>(body),
        (_, 0x21) => addresses::<16>(body),
        // An unspecified family, UDP, or a Unix socket.
        (_, 0x00 | 0x12 | 0x22 | 0x31 | 0x32) => Some(Header::Unknown),
        _ => return Err(format!("invalid PROXY address family and transport {family:#04x}")),
    };
    header
        .map(Parsed::Complete)
        .ok_or_else(|| format!("the PROXY header has {length} bytes, which is too few for its addresses"))
}

/// Reads two addresses of `N` bytes and their ports, and ignores the extensions that follow.
fn addresses<const N: usize>(body: &[u8]) -> Option<Header>
where
    IpAddr: From<[u8; N]>,
{
    let (source, rest) = body.split_first_chunk::<N>()?;
    let (destination, rest) = rest.split_first_chunk::<N>()?;
    let (source_port, rest) = rest.split_first_chunk::<2>()?;
    let address = |ip: &[u8; N], port: &[u8; 2]| {
        SocketAddr::new(IpAddr::from(*ip).to_canonical(), u16::from_be_bytes(*port))
    };
    Some(Header::Tcp {
        source: address(source, source_port),
        destination: address(destination, rest.first_chunk()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds the parser as a listener does. Returns the header and its length.
    fn read(input: &[u8]) -> Result<(Header, usize), String> {
        let mut length = 0;
        loop {
            match parse(input.get(..length).ok_or("the input ended")?)? {
                Parsed::Complete(header) => return Ok((header, length)),
                Parsed::Incomplete(bytes) => {
                    assert!(bytes > 0 && length + bytes <= V2_BYTES_MAX, "{input:?}");
                    length += bytes;
                }
            }
        }
    }

    fn v2(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        let length = u16::try_from(body.len()).expect("a short body").to_be_bytes();
        [V2_SIGNATURE, &[command, family], &length, body].concat()
    }

    /// A seeded xorshift generator.
    struct Random(u64);

    impl Random {
        fn bytes<const N: usize>(&mut self) -> [u8; N] {
            [0; N].map(|_| {
                self.0 ^= self.0 << 13;
                self.0 ^= self.0 >> 7;
                self.0 ^= self.0 << 17;
                self.0.to_be_bytes()[0]
            })
        }

        fn below(&mut self, limit: usize) -> usize {
            usize::from(u16::from_be_bytes(self.bytes())) % limit
        }

        /// Returns an address, and its IP and port in network byte order.
        fn address(&mut self, is_v4: bool) -> (SocketAddr, Vec<u8>, [u8; 2]) {
            let v4 = self.bytes::<4>();
            let v6 = self.bytes::<16>();
            let port = self.bytes();
            let (ip, octets) = if is_v4 { (v4.into(), v4.to_vec()) } else { (v6.into(), v6.to_vec()) };
            (SocketAddr::new(ip, u16::from_be_bytes(port)), octets, port)
        }

        /// Returns a header and its encoding in either version.
        fn header(&mut self) -> (Header, Vec<u8>) {
            let is_v4 = self.below(2) == 0;
            let (source, source_ip, source_port) = self.address(is_v4);
            let (destination, destination_ip, destination_port) = self.address(is_v4);
            let (name, family) = if is_v4 { ("TCP4", 0x11) } else { ("TCP6", 0x21) };
            let encoded = if self.below(2) == 0 {
                let ports = format!("{} {}", source.port(), destination.port());
                format!("PROXY {name} {} {} {ports}\r\n", source.ip(), destination.ip()).into_bytes()
            } else {
                let extensions = self.bytes::<64>()[..self.below(65)].to_vec();
                let ports = [source_port, destination_port].concat();
                v2(0x21, family, &[source_ip, destination_ip, ports, extensions].concat())
            };
            (Header::Tcp { source, destination }, encoded)
        }
    }

    #[test]
    fn random_headers_are_read_exactly_and_damaged_ones_stay_within_the_limits() {
        let mut random = Random(1);
        for _ in 0..1000 {
            let (header, mut input) = random.header();
            let length = input.len();
            assert_eq!(read(&input[..random.below(length)]), Err("the input ended".to_owned()));
            input.extend(random.bytes::<32>());
            assert_eq!(read(&input), Ok((header, length)), "{input:?}");
            let position = random.below(length);
            input[position] ^= random.bytes::<1>()[0] | 1;
            assert!(read(&input).is_err() || position >= V1_SIGNATURE.len(), "{input:?}");
        }
    }

    #[test]
    fn special_headers_are_recognized() {
        let [source, destination] = [1, 2].map(|n| SocketAddr::from(([192, 0, 2, n], n.into())));
        let longest = format!("PROXY UNKNOWN {0} {0} 65535 65535\r\n", ["ffff"; 8].join(":"));
        assert_eq!(longest.len(), V1_BYTES_MAX);
        for (input, header) in [
            (b"PROXY UNKNOWN\r\n".to_vec(), Header::Unknown),
            (longest.into_bytes(), Header::Unknown),
            (v2(0x21, 0x00, &[]), Header::Unknown),
            (v2(0x21, 0x31, &[0; 216]), Header::Unknown),
            (v2(0x20, 0x00, &[]), Header::Local),
            (v2(0x20, 0x11, &[1; V2_BYTES_MAX - V2_FIXED_BYTES]), Header::Local),
            (
                b"PROXY TCP6 ::ffff:192.0.2.1 ::ffff:192.0.2.2 1 2\r\n".to_vec(),
                Header::Tcp { source, destination },
            ),
        ] {
            assert_eq!(read(&input), Ok((header, input.len())));
        }
    }

    #[test]
    fn invalid_headers_are_described() {
        for (input, message) in [
            (b"POST / HTTP/1.1\r\n".to_vec(), "starts with \"PO\""),
            (b"PROXY TCP4 ::1 ::1 1 2\r\n".to_vec(), "invalid PROXY header \"PROXY TCP4 ::1"),
            (b"PROXY TCP6 ::1 ::1 1 65536\r\n".to_vec(), "invalid PROXY header"),
            (b"PROXY TCP6 ::1 ::1 +1 2\r\n".to_vec(), "invalid PROXY header"),
            (b"PROXY TCP6 ::1 ::1 1\r\n".to_vec(), "invalid PROXY header"),
            (b"PROXY UNKNOWN\n".to_vec(), "invalid PROXY header"),
            ([V1_SIGNATURE, &[b'x'; 200]].concat(), "longer than 107 bytes"),
            (v2(0x31, 0x11, &[0; 12]), "version and command 0x31"),
            (v2(0x21, 0x41, &[0; 12]), "family and transport 0x41"),
            (v2(0x21, 0x21, &[0; 35]), "too few for its addresses"),
            (v2(0x21, 0x11, &[0; V2_BYTES_MAX - V2_FIXED_BYTES + 1]), "has 16385 bytes"),
        ] {
            let error = read(&input).expect_err(message);
            assert!(error.contains(message), "{error}");
        }
    }
}
