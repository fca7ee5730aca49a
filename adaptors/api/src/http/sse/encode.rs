//! Encoding of Server-Sent Events.

use bytes::{BufMut, Bytes, BytesMut};

/// Characters at which some clients, such as Python's httpx, also split lines, with their JSON escapes.
const UNICODE_LINE_BREAKS: [(&str, &str); 3] =
    [("\u{85}", r"\u0085"), ("\u{2028}", r"\u2028"), ("\u{2029}", r"\u2029")];

/// A builder for one event.
///
/// CR, LF and NUL are removed from the id and the name, so that neither can inject a field.
#[derive(Debug, Clone, Copy, Default)]
#[must_use]
pub struct Event<'a> {
    id: Option<&'a str>,
    name: Option<&'a str>,
    is_json: bool,
}

impl<'a> Event<'a> {
    /// Creates an event without an id or a name.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an event whose data is JSON, in which Unicode line breaks are escaped.
    pub fn json() -> Self {
        Self { is_json: true, ..Self::default() }
    }

    /// Sets the `id` field.
    pub fn id(self, id: impl Into<Option<&'a str>>) -> Self {
        Self { id: id.into(), ..self }
    }

    /// Sets the `event` field.
    pub fn name(self, name: impl Into<Option<&'a str>>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Encodes the event into a new buffer.
    #[must_use]
    pub fn encode(self, data: &[u8]) -> Bytes {
        // The size is usually exact, which saves `Bytes` an allocation.
        let id = self.id.map_or(0, |id| "id: \n".len() + id.len());
        let name = self.name.map_or(0, |name| "event: \n".len() + name.len());
        let mut out = Vec::with_capacity(id + name + "data: \n\n".len() + data.len());
        self.put(&mut out, data);
        out.into()
    }

    /// Appends the event to `out`, with one `data` field per line of `data`.
    pub fn put(self, out: &mut impl BufMut, data: &[u8]) {
        self.put_parts(out, &[data]);
    }

    /// Like [`Self::put`], for data in several parts. A CRLF must not span two parts.
    pub fn put_parts(self, out: &mut impl BufMut, parts: &[&[u8]]) {
        self.put_head(out);
        for part in parts {
            put_data(out, part, self.is_json);
        }
        out.put_slice(b"\n\n");
    }

    /// Encodes the event lazily, one chunk of data at a time. A CRLF must not span two chunks.
    pub fn encode_chunks<I: Iterator<Item = Bytes>>(self, chunks: I) -> impl Iterator<Item = Bytes> + use<I> {
        let mut head = Vec::new();
        self.put_head(&mut head);
        let is_json = self.is_json;
        let data = chunks.map(move |chunk| {
            let mut out = Vec::with_capacity(chunk.len());
            put_data(&mut out, &chunk, is_json);
            Bytes::from(out)
        });
        std::iter::once(head.into()).chain(data).chain([Bytes::from_static(b"\n\n")])
    }

    /// Like [`Self::put`], for data that `put_data` appends. If that fails, `out` is left as it was.
    ///
    /// # Errors
    /// Returns the error of `put_data`.
    pub fn put_with<E>(
        self,
        out: &mut BytesMut,
        put_data: impl FnOnce(&mut BytesMut) -> Result<(), E>,
    ) -> Result<(), E> {
        let start = out.len();
        self.put_head(out);
        let data_start = out.len();
        put_data(out).inspect_err(|_| out.truncate(start))?;
        if !is_one_line(&out[data_start..]) {
            let data = out[data_start..].to_vec();
            out.truncate(data_start);
            self::put_data(out, &data, self.is_json);
        }
        out.extend_from_slice(b"\n\n");
        Ok(())
    }

    fn put_head(self, out: &mut impl BufMut) {
        for (field, value) in [("id: ", self.id), ("event: ", self.name)] {
            let Some(value) = value else { continue };
            out.put_slice(field.as_bytes());
            if is_one_line(value.as_bytes()) {
                out.put_slice(value.as_bytes());
            } else {
                let pieces = value.as_bytes().split(|byte| matches!(byte, b'\r' | b'\n' | 0));
                pieces.for_each(|piece| out.put_slice(piece));
            }
            out.put_u8(b'\n');
        }
        out.put_slice(b"data: ");
    }
}

/// Returns whether `text` is ASCII without control characters, in which no client can see a line break.
fn is_one_line(text: &[u8]) -> bool {
    // Without an early exit, the compiler checks many bytes at once.
    text.iter().fold(0, |found, byte| found | u8::from(byte.cast_signed() < 0x20)) == 0
}

fn put_data(out: &mut impl BufMut, data: &[u8], is_json: bool) {
    if is_one_line(data) {
        return out.put_slice(data);
    }
    let mut start = 0;
    if is_json && !data.is_ascii() {
        for at in (0..data.len()).filter(|at| matches!(data[*at], 0xC2 | 0xE2)) {
            if let Some((raw, escape)) =
                UNICODE_LINE_BREAKS.iter().find(|(raw, _)| data[at..].starts_with(raw.as_bytes()))
            {
                put_lines(out, &data[start..at]);
                out.put_slice(escape.as_bytes());
                start = at + raw.len();
            }
        }
    }
    put_lines(out, &data[start..]);
}

fn put_lines(out: &mut impl BufMut, mut rest: &[u8]) {
    // `contains` checks many bytes at once, and most data has a single line.
    if !rest.contains(&b'\n') && !rest.contains(&b'\r') {
        return out.put_slice(rest);
    }
    while let Some(end) = rest.iter().position(|byte| matches!(byte, b'\r' | b'\n')) {
        let (line, tail) = rest.split_at(end);
        out.put_slice(line);
        out.put_slice(b"\ndata: ");
        rest = tail.strip_prefix(b"\r\n").or(tail.get(1..)).unwrap_or_default();
    }
    out.put_slice(rest);
}

/// Appends a `retry` field, which sets the client's reconnection delay.
pub fn put_retry(out: &mut impl BufMut, delay_ms: u64) {
    out.put_slice(format!("retry: {delay_ms}\n").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_data_at_every_kind_of_line_ending() {
        let event = Event::new().id("c");
        assert_eq!(
            event.name("t").encode(b"a\nb\rc\r\nd"),
            "id: c\nevent: t\ndata: a\ndata: b\ndata: c\ndata: d\n\n"
        );
        assert_eq!(event.encode(b"a\r"), "id: c\ndata: a\ndata: \n\n");
        assert_eq!(event.encode(b""), "id: c\ndata: \n\n");
    }

    #[test]
    fn unicode_line_breaks_are_escaped_only_in_json() {
        let data = "\"\u{85}€\u{2028}\u{2029}\"";
        assert_eq!(Event::json().encode(data.as_bytes()), "data: \"\\u0085€\\u2028\\u2029\"\n\n");
        assert_eq!(Event::new().encode(data.as_bytes()), format!("data: {data}\n\n"));
    }

    #[test]
    fn id_and_name_cannot_inject_fields() {
        let event = Event::new().id("1\nevent: x\r\0").name("n\ndata: y");
        assert_eq!(event.encode(b"z"), "id: 1event: x\nevent: ndata: y\ndata: z\n\n");
    }
}
