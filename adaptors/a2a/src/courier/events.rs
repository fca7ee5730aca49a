//! Reads Server-Sent Events as they arrive: the data of each event, nothing else.

const BOM: &[u8] = "\u{feff}".as_bytes();

/// An incremental parser. It scans each byte once, however the stream is split.
#[derive(Debug, Default)]
pub(super) struct Events {
    line: Vec<u8>,
    /// The data lines of the current event, each followed by a line feed.
    data: Vec<u8>,
    past_first_line: bool,
    /// The previous byte was a carriage return, so a line feed belongs to the same line ending.
    after_cr: bool,
}

impl Events {
    /// Returns the data of every event that `bytes` completes, or `None` if an event exceeds `bytes_max`.
    pub(super) fn push(&mut self, bytes: &[u8], bytes_max: usize) -> Option<Vec<Vec<u8>>> {
        let mut events = Vec::new();
        for piece in bytes.split_inclusive(|byte| matches!(byte, b'\r' | b'\n')) {
            if std::mem::replace(&mut self.after_cr, piece.ends_with(b"\r")) && piece == b"\n" {
                continue;
            }
            self.line.extend_from_slice(piece);
            let is_complete = self.line.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some();
            if self.line.len() + self.data.len() > bytes_max {
                return None;
            }
            if is_complete {
                events.extend(self.end_line());
                self.line.clear();
            }
        }
        Some(events)
    }

    fn end_line(&mut self) -> Option<Vec<u8>> {
        let mut line = self.line.as_slice();
        if !std::mem::replace(&mut self.past_first_line, true) {
            line = line.strip_prefix(BOM).unwrap_or(line);
        }
        if line.is_empty() {
            return self.data.pop().map(|_| std::mem::take(&mut self.data));
        }
        if let [b':', b' ', value @ ..] | [b':', value @ ..] | value @ [] = line.strip_prefix(b"data")? {
            self.data.extend_from_slice(value);
            self.data.push(b'\n');
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_a_byte_order_mark_and_every_line_ending() {
        for end in ["\r", "\n", "\r\n"] {
            let stream = "\u{feff}data: a\ndata\ndatabase: no\ndata:b\n\n".replace('\n', end);
            for size in 1..=stream.len() {
                let mut events = Events::default();
                let all: Vec<_> = stream
                    .as_bytes()
                    .chunks(size)
                    .flat_map(|chunk| events.push(chunk, 100).unwrap())
                    .collect();
                assert_eq!(all, [b"a\n\nb"], "{end:?} in chunks of {size}");
            }
        }
    }

    #[test]
    fn events_are_found_wherever_the_bytes_are_cut() {
        let stream =
            b": hi\r\nid: 1\ndata: {\"a\":\ndata:1}\n\nevent: x\n\ndata: two\r\n\r\ndata: unfinished";
        for cut in 0..=stream.len() {
            let mut events = Events::default();
            let mut all = events.push(&stream[..cut], 100).unwrap();
            all.extend(events.push(&stream[cut..], 100).unwrap());
            assert_eq!(all, [&b"{\"a\":\n1}"[..], b"two"], "cut at {cut}");
        }
        assert_eq!(Events::default().push(&[b'x'; 101], 100), None);
    }
}
