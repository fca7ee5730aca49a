//! What brings over the data that another server of a protocol kept: it reads that server's file and asks the broker, as a client does,
//! to put everything down as it stood there. Plugins submit a descriptor; who runs it, and over which store, is the command line's.

use std::path::Path;

use framegate_broker::{BrokerError, Reply, Request};

/// Asks the broker, and waits for the answer.
pub type AskBroker<'a> = dyn FnMut(Request) -> Result<Reply, BrokerError> + 'a;

/// A file that was found fit. Brings everything over; gives a line for each kind of thing: what came, what was passed over, and why.
/// Fails when the broker or the file does; what came before that stays, and is known the next time.
pub type Import = Box<dyn FnOnce(&mut AskBroker<'_>) -> Result<Vec<String>, String>>;

/// Opens a file, which it never changes; fails with the reason when the file is damaged, foreign or of an unknown version.
pub type OpenImport = fn(&Path) -> Result<Import, String>;

/// An import that is linked in.
pub struct ImportPlugin {
    /// Registry name of the protocol.
    pub protocol: &'static str,
    /// None: left out of this build, as it needs the feature `import`.
    pub open: Option<OpenImport>,
}

inventory::collect!(ImportPlugin);

/// Every import that is linked in, by name.
#[must_use]
pub fn imports() -> Vec<&'static ImportPlugin> {
    let mut all: Vec<&ImportPlugin> = inventory::iter::<ImportPlugin>.into_iter().collect();
    all.sort_by_key(|plugin| plugin.protocol);
    all
}
