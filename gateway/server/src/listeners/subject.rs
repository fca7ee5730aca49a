//! Derives user names from the subject of a certificate (RFC 5280 4.1, RFC 4514) that rustls has verified.
//!
//! The subject is split here, because `X509Name` drops the encoding of each value, which some names contain. It also
//! ends silently at a malformed part, which could leave the name of another user.
//!
//! ```text
//! subject = SEQUENCE OF SET OF SEQUENCE { OBJECT IDENTIFIER, a string }
//! ```

use std::fmt::Write as _;

use data_encoding::HEXUPPER;
use x509_parser::asn1_rs::{Any, FromDer as _, Tag};
use x509_parser::certificate::{X509Certificate, X509CertificateParser};
use x509_parser::nom::Parser as _;
use x509_parser::x509::X509Version;

use crate::config::ClientName;

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const PSEUDONYM: &[u8] = &[0x55, 4, 65];
/// The short names of attribute types. Other types are written as dotted OIDs.
const LABELS: [(&[u8], &str); 15] = [
    (COMMON_NAME, "CN"),
    (&[0x55, 4, 4], "SN"),
    (&[0x55, 4, 5], "SERIALNUMBER"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x55, 4, 12], "TITLE"),
    (&[0x55, 4, 42], "GIVENNAME"),
    (&[0x55, 4, 43], "INITIALS"),
    (&[0x55, 4, 44], "GENERATIONQUALIFIER"),
    (&[9, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 100, 1, 25], "DC"),
    (&[9, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 100, 1, 1], "UID"),
    (&[0x2a, 0x86, 0x48, 0x86, 0xf7, 13, 1, 9, 1], "EMAILADDRESS"),
];

/// How a distinguished name is written. The spellings differ only for rare attributes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spelling {
    Native,
    /// Lets users that were migrated from RabbitMQ keep their names.
    RabbitMq,
}

/// Returns the spellings of the user name in a DER certificate, preferred first. Empty if it has none.
pub(super) fn names(certificate: &[u8], part: ClientName) -> Vec<String> {
    let Some(subject) = subject(certificate) else { return Vec::new() };
    let spell = |spelling| match part {
        ClientName::DistinguishedName => Some(distinguished_name(&subject, spelling)),
        ClientName::CommonName => common_name(&subject),
        ClientName::None => None,
    };
    let spellings = [Spelling::Native, Spelling::RabbitMq].into_iter();
    spellings.filter_map(spell).filter(|name| !name.is_empty()).collect()
}

/// Whether a DER certificate is X.509 version 1, which omits the version field.
pub(super) fn is_version_1(certificate: &[u8]) -> bool {
    parse(certificate).is_some_and(|parsed| parsed.version() == X509Version::V1)
}

/// Returns the end of a DER certificate's validity.
pub(super) fn expiry(certificate: &[u8]) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_second(parse(certificate)?.validity().not_after.timestamp()).ok()
}

fn parse(certificate: &[u8]) -> Option<X509Certificate<'_>> {
    let (_, parsed) =
        X509CertificateParser::new().with_deep_parse_extensions(false).parse(certificate).ok()?;
    Some(parsed)
}

/// Returns the attributes of each relative distinguished name (RDN) in the subject.
fn subject(certificate: &[u8]) -> Option<Vec<Vec<Attribute<'_>>>> {
    let (_, name) = Any::from_der(parse(certificate)?.tbs_certificate.subject.as_raw()).ok()?;
    let attributes =
        |rdn| contents(rdn, Tag::Sequence)?.into_iter().map(Attribute::read).collect::<Option<Vec<_>>>();
    contents(name.data, Tag::Set)?.into_iter().map(attributes).collect()
}

/// Returns the contents of consecutive DER values, if all of them have `tag`.
fn contents(mut der: &[u8], tag: Tag) -> Option<Vec<&[u8]>> {
    let mut contents = Vec::new();
    while !der.is_empty() {
        let (rest, value) = Any::from_der(der).ok().filter(|(_, value)| value.tag() == tag)?;
        contents.push(value.data);
        der = rest;
    }
    Some(contents)
}

/// Formats the subject in reverse order, with `,` between RDNs and `+` within one.
fn distinguished_name(subject: &[Vec<Attribute<'_>>], spelling: Spelling) -> String {
    let rdns = subject.iter().rev().map(|rdn| {
        let attributes: Vec<_> = rdn.iter().map(|attribute| attribute.spell(spelling)).collect();
        attributes.join("+")
    });
    rdns.collect::<Vec<_>>().join(",")
}

fn common_name(subject: &[Vec<Attribute<'_>>]) -> Option<String> {
    let names = subject.iter().flatten().filter(|attribute| attribute.kind == COMMON_NAME);
    Some(names.map(Attribute::text).collect::<Option<Vec<_>>>()?.join(","))
}

/// One attribute of a subject.
struct Attribute<'a> {
    /// The object identifier.
    kind: &'a [u8],
    /// The DER value, including its tag and length.
    value: &'a [u8],
}

impl<'a> Attribute<'a> {
    fn read(fields: &'a [u8]) -> Option<Self> {
        let (value, kind) = Any::from_der(fields).ok().filter(|(_, kind)| kind.tag() == Tag::Oid)?;
        Some(Self { kind: kind.data, value })
    }

    /// Returns the value's first byte, which equals a string's tag only if the value is universal and primitive.
    fn tag(&self) -> Option<Tag> {
        self.value.first().map(|byte| Tag(u32::from(*byte)))
    }

    /// Decodes the value if it is a string.
    fn text(&self) -> Option<String> {
        let (_, Any { data: bytes, .. }) = Any::from_der(self.value).ok()?;
        match self.tag()? {
            Tag::Utf8String
            | Tag::NumericString
            | Tag::PrintableString
            | Tag::Ia5String
            | Tag::VisibleString => String::from_utf8(bytes.to_vec()).ok(),
            // In practice, a `TeletexString` contains Latin-1.
            Tag::TeletexString => Some(bytes.iter().map(|byte| char::from(*byte)).collect()),
            Tag::BmpString => {
                let units = bytes.chunks(2).map(|unit| unit.try_into().ok().map(u16::from_be_bytes));
                String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
            }
            Tag::UniversalString => bytes
                .chunks(4)
                .map(|unit| char::from_u32(u32::from_be_bytes(unit.try_into().ok()?)))
                .collect(),
            _ => None,
        }
    }

    /// Writes `TYPE=value`.
    fn spell(&self, spelling: Spelling) -> String {
        let rabbitmq = spelling == Spelling::RabbitMq;
        let label =
            if rabbitmq && self.kind == PSEUDONYM { "PSEUDONYM".to_owned() } else { label(self.kind) };
        let value = match self.text() {
            // RabbitMQ does not decode these types and prints their DER as an Erlang binary.
            _ if rabbitmq && matches!(self.tag(), Some(Tag::NumericString | Tag::VisibleString)) => {
                let bytes: Vec<_> = self.value.iter().map(u8::to_string).collect();
                escaped(&format!("<<{}>>", bytes.join(",")))
            }
            Some(text) => escaped(&text),
            // RFC 4514 2.4.
            None => format!("#{}", HEXUPPER.encode(self.value)),
        };
        format!("{label}={value}")
    }
}

/// Returns the short name of an attribute type, or else its dotted OID.
fn label(kind: &[u8]) -> String {
    if let Some((_, label)) = LABELS.iter().find(|(known, _)| *known == kind) {
        return (*label).to_owned();
    }
    // `Oid` misreads the first two arcs of an OID from 2.40 on.
    // Each number is in base 128. The first one packs two arcs as `40 * first + second` (X.690 8.19).
    let mut numbers: Vec<u64> = Vec::new();
    let mut number = 0_u64;
    for byte in kind {
        number = number << 7 | u64::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            match numbers.is_empty() {
                true => numbers.extend([(number / 40).min(2), number - (number / 40).min(2) * 40]),
                false => numbers.push(number),
            }
            number = 0;
        }
    }
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(".")
}

/// Escapes an attribute value (RFC 4514 2.4).
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let last = text.len().saturating_sub(1);
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b' ' if index == 0 || index == last => out.push_str("\\ "),
            b'#' if index == 0 => out.push_str("\\#"),
            b'"' | b'+' | b',' | b';' | b'<' | b'>' | b'\\' => out.extend(['\\', char::from(byte)]),
            32..=125 => out.push(char::from(byte)),
            // Writing to a string cannot fail.
            _ => drop(write!(out, "\\{byte:02X}")),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECT_IDENTIFIER: u8 = 0x06;
    const UTF8_STRING: u8 = 0x0c;
    const NUMERIC_STRING: u8 = 0x12;
    const VISIBLE_STRING: u8 = 0x1a;
    const UNIVERSAL_STRING: u8 = 0x1c;
    const SEQUENCE: u8 = 0x30;
    const SET: u8 = 0x31;

    fn name(certificate: &[u8], part: ClientName) -> Option<String> {
        names(certificate, part).into_iter().next()
    }

    fn der(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = u16::try_from(content.len()).expect("length exceeds u16").to_be_bytes();
        [&[tag, 0x82], &length[..], content].concat()
    }

    fn rdn(kind: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
        der(SET, &der(SEQUENCE, &[der(OBJECT_IDENTIFIER, kind), der(tag, value)].concat()))
    }

    /// Builds a certificate from each attribute's OID, tag and value.
    fn certificate(parts: &[(&[u8], u8, &[u8])]) -> Vec<u8> {
        certificate_of(&Vec::from_iter(parts.iter().flat_map(|(kind, tag, value)| rdn(kind, *tag, value))))
    }

    fn certificate_of(rdns: &[u8]) -> Vec<u8> {
        let ed25519 = der(SEQUENCE, &der(OBJECT_IDENTIFIER, &[0x2b, 101, 112]));
        let algorithm_and_bits = [ed25519.clone(), der(3, &[0, 1])].concat();
        let version = der(0xa0, &[2, 1, 2]);
        let serial = der(2, &[7]);
        let issuer = der(SEQUENCE, &[]);
        let validity = der(SEQUENCE, &der(0x17, b"491231235959Z").repeat(2));
        let key = der(SEQUENCE, &algorithm_and_bits);
        let fields = [version, serial, ed25519, issuer, validity, der(SEQUENCE, rdns), key];
        der(SEQUENCE, &[der(SEQUENCE, &fields.concat()), algorithm_and_bits].concat())
    }

    #[test]
    fn malformed_part_does_not_shorten_the_name() {
        let rdns = [rdn(COMMON_NAME, UTF8_STRING, b"admin"), der(SET, &[0xff])];
        assert_eq!(name(&certificate_of(&rdns[0]), ClientName::CommonName).as_deref(), Some("admin"));
        assert_eq!(name(&certificate_of(&rdns.concat()), ClientName::CommonName), None);
    }

    #[test]
    fn subject_is_reversed_and_escaped() {
        let encoded = certificate(&[
            (&[0x55, 4, 6], 0x13, b"DE"),
            (&[0x55, 4, 10], 0x0c, " Ex, \u{fc}b#er ".as_bytes()),
            (&[0x55, 4, 9], 0x13, b"Main St"),
            (&[0x2a, 0x86, 0x48, 0x86, 0xf7, 13, 1, 9, 1], 0x16, b"a@b"),
            (COMMON_NAME, 0x1e, b"\0s\0h\0o\0p"),
        ]);
        let expected = r"CN=shop,EMAILADDRESS=a@b,2.5.4.9=Main St,O=\ Ex\, \C3\BCb#er\ ,C=DE";
        assert_eq!(name(&encoded, ClientName::DistinguishedName).as_deref(), Some(expected));
        assert_eq!(name(&encoded, ClientName::CommonName).as_deref(), Some("shop"));
    }

    #[test]
    fn rare_value_types_do_not_hide_the_name() {
        let cases: [(u8, &[u8], &str); 4] = [
            (NUMERIC_STRING, b"12", "12"),
            (VISIBLE_STRING, b"v", "v"),
            (UNIVERSAL_STRING, b"\0\0\0u", "u"),
            (3, b"\0", "#0382000100"),
        ];
        for (tag, value, text) in cases {
            let encoded = certificate(&[(&[0x55, 4, 45], tag, value), (COMMON_NAME, UTF8_STRING, b"app")]);
            assert_eq!(
                name(&encoded, ClientName::DistinguishedName),
                Some(format!("CN=app,2.5.4.45={text}"))
            );
            assert_eq!(name(&encoded, ClientName::CommonName).as_deref(), Some("app"));
        }
    }

    #[test]
    fn missing_name_yields_none() {
        assert_eq!(name(&certificate(&[]), ClientName::DistinguishedName), None);
        assert_eq!(name(&certificate(&[(&[0x55, 4, 6], 0x13, b"DE")]), ClientName::CommonName), None);
        assert_eq!(name(&certificate(&[(COMMON_NAME, 2, b"1")]), ClientName::CommonName), None);
    }

    #[test]
    fn truncated_certificate_yields_no_name() {
        let encoded = certificate(&[(COMMON_NAME, 0x0c, b"shop")]);
        for end in 0..encoded.len() {
            assert_eq!(name(&encoded[..end], ClientName::CommonName), None, "{end}");
        }
        // Corrupt bytes must not cause a panic.
        for index in 0..encoded.len() {
            for byte in [0, 0x7f, 0x80, 0xff] {
                let mut corrupt = encoded.clone();
                corrupt[index] = byte;
                let _ = name(&corrupt, ClientName::DistinguishedName);
            }
        }
    }
}
