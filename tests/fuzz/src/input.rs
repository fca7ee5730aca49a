//! Splits an input into its parts.

/// Separates the parts of an input. Unlike a length prefix, it stays valid when a mutation inserts bytes.
pub(super) const SEPARATOR: &[u8] = b"\n--\n";

/// Splits at the first `separator`. The second half is empty if there is none.
pub(super) fn split_once<'a>(input: &'a [u8], separator: &[u8]) -> (&'a [u8], &'a [u8]) {
    match (0..input.len())
        .find(|&index| input[index] == separator[0] && input[index..].starts_with(separator))
    {
        Some(index) => (&input[..index], &input[index + separator.len()..]),
        None => (input, &[]),
    }
}

pub(super) fn split<'a>(mut input: &'a [u8], separator: &[u8]) -> impl Iterator<Item = &'a [u8]> {
    std::iter::from_fn(move || {
        let (part, rest) = (!input.is_empty()).then(|| split_once(input, separator))?;
        input = rest;
        Some(part)
    })
}
