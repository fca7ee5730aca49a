//! Small random values whose encodings are as short as each format allows.

use harness::peers::amqp::args;
use rand::Rng as _;
use rand::rngs::StdRng;

const DEPTH_MAX: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    MessagePack,
    /// A value in a table of AMQP 0-9-1.
    Table,
    Amqp10,
}

#[derive(Debug, Clone)]
pub(super) enum Node {
    Null,
    False,
    Zero,
    EmptyText,
    /// A character that JSON escapes.
    Control,
    /// In AMQP 1.0, an array whose elements take no space. Other formats have an empty list.
    Nulls,
    List(Vec<Node>),
    /// A map with the single key `k`.
    Map(Box<Node>),
}

impl Node {
    /// Returns a list or a map.
    pub(super) fn random(rng: &mut StdRng) -> Self {
        Self::container(rng, 1)
    }

    fn container(rng: &mut StdRng, depth: u32) -> Self {
        let leaves = [Self::Null, Self::False, Self::Zero, Self::EmptyText, Self::Control, Self::Nulls];
        let count = rng.random_range(0..4);
        let mut child = || match depth < DEPTH_MAX && rng.random_bool(0.6) {
            true => Self::container(rng, depth + 1),
            false => leaves[rng.random_range(0..leaves.len())].clone(),
        };
        match count {
            0 => Self::Map(Box::new(child())),
            count => Self::List((0..count).map(|_| child()).collect()),
        }
    }

    /// Encodes a list of copies that takes about `bytes`.
    pub(super) fn repeat(&self, format: Format, bytes: usize) -> Vec<u8> {
        let item = self.encode(format);
        let count = bytes / (item.len() + usize::from(format == Format::Json));
        list(format, &vec![item.as_slice(); count])
    }

    fn encode(&self, format: Format) -> Vec<u8> {
        // The columns are in the order of `Format`.
        let encodings: [&[u8]; 4] = match self {
            Self::Null => [b"null", b"\xc0", b"V", b"\x40"],
            Self::False => [b"false", b"\xc2", b"t\0", b"\x42"],
            Self::Zero => [b"0", b"\0", b"b\0", b"\x43"],
            Self::EmptyText => [b"\"\"", b"\xa0", b"S\0\0\0\0", b"\xa1\0"],
            Self::Control => [br#""\u0001""#, b"\xa1\x01", b"S\0\0\0\x01\x01", b"\xa1\x01\x01"],
            Self::Nulls => [b"[]", b"\x90", b"A\0\0\0\0", b"\xe0\x02\x10\x40"],
            Self::List(nodes) => {
                let items = Vec::from_iter(nodes.iter().map(|node| node.encode(format)));
                return list(format, &Vec::from_iter(items.iter().map(Vec::as_slice)));
            }
            Self::Map(node) => return map(format, &node.encode(format)),
        };
        encodings[format as usize].to_vec()
    }
}

fn list(format: Format, items: &[&[u8]]) -> Vec<u8> {
    let count = items.len() as u32;
    match format {
        Format::Json => [&b"["[..], &items.join(&b','), b"]"].concat(),
        Format::MessagePack if count < 16 => [vec![0x90 | count as u8], items.concat()].concat(),
        Format::MessagePack => [args().octet(0xdd).long(count).0, items.concat()].concat(),
        Format::Table => args().octet(b'A').long_text(&items.concat()).0,
        Format::Amqp10 => compound(0xc0, count, items.concat()),
    }
}

fn map(format: Format, value: &[u8]) -> Vec<u8> {
    match format {
        Format::Json => [&br#"{"k":"#[..], value, b"}"].concat(),
        Format::MessagePack => [&b"\x81\xa1k"[..], value].concat(),
        Format::Table => args().octet(b'F').long_text(&[&b"\x01k"[..], value].concat()).0,
        Format::Amqp10 => compound(0xc1, 2, [&b"\xa1\x01k"[..], value].concat()),
    }
}

/// Encodes a list or map of AMQP 1.0. `constructor` is that of the short form.
fn compound(constructor: u8, count: u32, items: Vec<u8>) -> Vec<u8> {
    match u8::try_from(items.len() + 1) {
        Ok(size) => [vec![constructor, size, count as u8], items].concat(),
        Err(_) => args().octet(constructor | 0x10).long_text(&[args().long(count).0, items].concat()).0,
    }
}
