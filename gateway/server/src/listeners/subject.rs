//! Derives user names from the subject of a certificate (RFC 5280 4.1, RFC 4514) that rustls has verified.
//!
//! Only the subject and the expiry are decoded. `x509-cert` does not support `UniversalString`, so it would lock out users
//! whose certificates are valid.
//!
//! ```text
//! Certificate { TBSCertificate { [0] version?, serial, algorithm, issuer, validity, subject, .. }, .. }
//! subject = SEQUENCE OF SET OF SEQUENCE { OBJECT IDENTIFIER, a string }
//! ```

use std::fmt::Write as _;

use crate::config::ClientName;

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const OBJECT_IDENTIFIER: u8 = 0x06;
const VERSION: u8 = 0xa0;
const UTF8_STRING: u8 = 0x0c;
const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const TELETEX_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const UTC_TIME: u8 = 0x17;
const VISIBLE_STRING: u8 = 0x1a;
const UNIVERSAL_STRING: u8 = 0x1c;
const BMP_STRING: u8 = 0x1e;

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
    let spell = |spelling| match part {
        ClientName::DistinguishedName => distinguished_name(subject(certificate)?, spelling),
        ClientName::CommonName => common_name(subject(certificate)?),
        ClientName::None => None,
    };
    let spellings = [Spelling::Native, Spelling::RabbitMq].into_iter();
    spellings.filter_map(spell).filter(|name| !name.is_empty()).collect()
}

/// Whether a DER certificate is X.509 version 1, which omits the version field.
pub(super) fn is_version_1(certificate: &[u8]) -> bool {
    let fields = Der(certificate).enter(SEQUENCE).and_then(|mut outer| outer.enter(SEQUENCE));
    fields.is_some_and(|fields| fields.0.first() != Some(&VERSION))
}

/// Returns the end of a DER certificate's validity.
pub(super) fn expiry(certificate: &[u8]) -> Option<jiff::Timestamp> {
    let mut validity = skip_to_validity(certificate)?.enter(SEQUENCE)?;
    let _not_before = validity.next()?;
    let (tag, not_after) = validity.next()?;
    let text = str::from_utf8(not_after).ok()?;
    // A two-digit year is between 1950 and 2049 (RFC 5280 4.1.2.5.1).
    let century = match tag {
        UTC_TIME if text < "50" => "20",
        UTC_TIME => "19",
        _ => "",
    };
    let (date, time) = text.split_at_checked("YYYYMMDD".len() - century.len())?;
    format!("{century}{date}T{time}").parse().ok()
}

fn subject(certificate: &[u8]) -> Option<Der<'_>> {
    let mut fields = skip_to_validity(certificate)?;
    fields.next()?;
    fields.enter(SEQUENCE)
}

fn skip_to_validity(certificate: &[u8]) -> Option<Der<'_>> {
    let mut fields = Der(certificate).enter(SEQUENCE)?.enter(SEQUENCE)?;
    if fields.0.first() == Some(&VERSION) {
        fields.next()?;
    }
    for _serial_algorithm_issuer in 0..3 {
        fields.next()?;
    }
    Some(fields)
}

/// Formats the subject in reverse order, with `,` between RDNs and `+` within one.
fn distinguished_name(mut subject: Der<'_>, spelling: Spelling) -> Option<String> {
    let mut parts = Vec::new();
    while !subject.0.is_empty() {
        let mut set = subject.enter(SET)?;
        let mut part = Vec::new();
        while !set.0.is_empty() {
            part.push(Attribute::read(&mut set)?.spell(spelling));
        }
        parts.push(part.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

fn common_name(mut subject: Der<'_>) -> Option<String> {
    let mut names = Vec::new();
    while !subject.0.is_empty() {
        let mut set = subject.enter(SET)?;
        while !set.0.is_empty() {
            let attribute = Attribute::read(&mut set)?;
            if attribute.kind == COMMON_NAME {
                names.push(attribute.text()?);
            }
        }
    }
    Some(names.join(","))
}

/// One attribute of a subject.
struct Attribute<'a> {
    /// The object identifier.
    kind: &'a [u8],
    /// The DER value, including its tag and length.
    value: &'a [u8],
}

impl<'a> Attribute<'a> {
    fn read(set: &mut Der<'a>) -> Option<Self> {
        let mut fields = set.enter(SEQUENCE)?;
        Some(Self { kind: fields.enter(OBJECT_IDENTIFIER)?.0, value: fields.0 })
    }

    /// Decodes the value if it is a string.
    fn text(&self) -> Option<String> {
        let (tag, bytes) = Der(self.value).next()?;
        match tag {
            UTF8_STRING | NUMERIC_STRING | PRINTABLE_STRING | IA5_STRING | VISIBLE_STRING => {
                String::from_utf8(bytes.to_vec()).ok()
            }
            // In practice, a `TeletexString` contains Latin-1.
            TELETEX_STRING => Some(bytes.iter().map(|byte| char::from(*byte)).collect()),
            BMP_STRING => {
                let units = bytes.chunks(2).map(|unit| unit.try_into().ok().map(u16::from_be_bytes));
                String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
            }
            UNIVERSAL_STRING => bytes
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
        let bytes = self.value.iter();
        let value = match self.text() {
            // RabbitMQ does not decode these types and prints their DER as an Erlang binary.
            _ if rabbitmq && matches!(self.value, [NUMERIC_STRING | VISIBLE_STRING, ..]) => {
                escaped(&format!("<<{}>>", bytes.map(u8::to_string).collect::<Vec<_>>().join(",")))
            }
            Some(text) => escaped(&text),
            // RFC 4514 2.4.
            None => format!("#{}", bytes.map(|byte| format!("{byte:02X}")).collect::<String>()),
        };
        format!("{label}={value}")
    }
}

/// Returns the short name of an attribute type, or else its dotted OID.
fn label(kind: &[u8]) -> String {
    if let Some((_, label)) = LABELS.iter().find(|(known, _)| *known == kind) {
        return (*label).to_owned();
    }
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

/// A reader over consecutive DER values.
struct Der<'a>(&'a [u8]);

impl<'a> Der<'a> {
    /// Returns the tag and content of the next value, or `None` if it is missing or truncated.
    fn next(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        let (bytes, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x84 => {
                let (length, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (length.iter().fold(0, |n, byte| n << 8 | usize::from(*byte)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(bytes)?;
        self.0 = rest;
        Some((tag, content))
    }

    /// Returns a reader over the content of the next value, if it has the given tag.
    fn enter(&mut self, tag: u8) -> Option<Self> {
        self.next().filter(|(found, _)| *found == tag).map(|(_, content)| Self(content))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(certificate: &[u8], part: ClientName) -> Option<String> {
        names(certificate, part).into_iter().next()
    }

    fn der(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = u16::try_from(content.len()).expect("length exceeds u16").to_be_bytes();
        [&[tag, 0x82], &length[..], content].concat()
    }

    /// Builds a certificate up to its subject, from each attribute's OID, tag and value.
    fn certificate(parts: &[(&[u8], u8, &[u8])]) -> Vec<u8> {
        let part = |(kind, tag, text): &(&[u8], u8, &[u8])| {
            let fields = [der(OBJECT_IDENTIFIER, kind), der(*tag, text)].concat();
            der(SET, &der(SEQUENCE, &fields))
        };
        let subject = der(SEQUENCE, &parts.iter().flat_map(part).collect::<Vec<_>>());
        let before = [
            der(VERSION, &[2, 1, 2]),
            der(2, &[7]),
            der(SEQUENCE, &[]),
            der(SEQUENCE, &[]),
            der(SEQUENCE, &[]),
        ];
        der(SEQUENCE, &der(SEQUENCE, &[before.concat(), subject].concat()))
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
