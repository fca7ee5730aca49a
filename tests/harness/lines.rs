//! A client of the example line protocol, `docs/examples/lines.rs`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpStream};

use crate::wait::WAIT_MAX;

/// The example plugins that the tests or their server link in addition to the product's protocols.
pub const EXAMPLES: [&str; 7] = ["datagrams", "lines", "packets", "probe", "redis", "syslog", "tracker"];

/// A connection that exchanges lines of text.
pub struct Lines(BufReader<TcpStream>);

impl Lines {
    /// Opens a socket.
    #[must_use]
    pub fn open(address: &str) -> Self {
        let socket = TcpStream::connect(address).expect("connect");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("set the timeout");
        socket.set_nodelay(true).expect("set TCP_NODELAY");
        Self(BufReader::new(socket))
    }

    /// Sends bytes as they are.
    pub fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).expect("write");
    }

    /// Sends a line, and returns the next one.
    pub fn call(&mut self, line: &str) -> String {
        self.write(format!("{line}\n"));
        self.line()
    }

    /// Sends a line, and expects `OK` next.
    pub fn ok(&mut self, line: &str) {
        assert_eq!(self.call(line), "OK", "{line:.80}");
    }

    /// Returns the next line without its end.
    pub fn line(&mut self) -> String {
        self.try_line().expect("an open connection")
    }

    /// Returns the lines until the server closes the connection.
    pub fn rest(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.try_line()).collect()
    }

    /// Ends the input, and returns the remaining lines.
    pub fn finish(mut self) -> Vec<String> {
        self.0.get_ref().shutdown(Shutdown::Write).expect("shut down");
        self.rest()
    }

    fn try_line(&mut self) -> Option<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("read");
        // A killed server may leave half a line.
        line.strip_suffix('\n').map(|line| line.trim_end_matches('\r').to_owned())
    }
}
