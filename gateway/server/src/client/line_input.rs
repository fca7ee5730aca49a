//! Reads the lines of standard input on a thread, so that a command can take those that are waiting without blocking.

use std::io::{BufRead as _, BufReader, Error, Read as _, Result};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use super::event_data::decode_lines;
use super::input::INPUT_BYTES_MAX;

const READ_BYTES: usize = 64 * 1024;
/// The chunks that are read ahead. A chunk is one line, and the whole lines that were read with its end.
const CHUNKS_MAX: usize = 8;

pub(super) struct LineInput {
    chunks: Receiver<Result<Vec<u8>>>,
    chunk: Vec<u8>,
    position: usize,
}

impl LineInput {
    pub(super) fn start() -> Result<Self> {
        let (sender, chunks) = sync_channel(CHUNKS_MAX);
        std::thread::Builder::new().spawn(move || {
            if let Err(error) = read_chunks(&sender) {
                let _ = sender.send(Err(error));
            }
        })?;
        Ok(Self { chunks, chunk: Vec::new(), position: 0 })
    }

    /// Returns the next line with its line end, or `None` after the last. Unless `may_block` is set, it also returns
    /// `None` if no whole line has arrived.
    pub(super) fn next(&mut self, may_block: bool) -> Result<Option<&[u8]>> {
        if self.position == self.chunk.len() {
            let chunk = if may_block { self.chunks.recv().ok() } else { self.chunks.try_recv().ok() };
            let Some(chunk) = chunk.transpose()? else { return Ok(None) };
            self.chunk = chunk;
            self.position = 0;
        }
        let mut rest = &self.chunk[self.position..];
        let start = self.position;
        self.position += rest.skip_until(b'\n')?;
        Ok(Some(&self.chunk[start..self.position]))
    }
}

fn read_chunks(sender: &SyncSender<Result<Vec<u8>>>) -> Result<()> {
    let mut input = BufReader::with_capacity(READ_BYTES, decode_lines(std::io::stdin().lock())?);
    loop {
        let mut chunk = Vec::new();
        if input.by_ref().take(INPUT_BYTES_MAX + 1).read_until(b'\n', &mut chunk)? as u64 > INPUT_BYTES_MAX {
            return Err(Error::other(format!("the line is longer than {INPUT_BYTES_MAX} bytes")));
        }
        let whole_bytes = input.buffer().iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        chunk.extend_from_slice(&input.buffer()[..whole_bytes]);
        input.consume(whole_bytes);
        if chunk.is_empty() || sender.send(Ok(chunk)).is_err() {
            return Ok(());
        }
    }
}
