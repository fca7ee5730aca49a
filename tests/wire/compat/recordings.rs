//! Reads the recordings of a release.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use harness::Options;

/// A release that has a directory in `tests/compat`.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) struct Release(&'static str);

pub(crate) const V0_1_0: Release = Release("0.1.0");
pub(crate) const V0_1_1: Release = Release("0.1.1");
pub(crate) const V0_1_2: Release = Release("0.1.2");
pub(crate) const V0_1_3: Release = Release("0.1.3");

/// The releases that have backups, JetStream logs, STOMP and engines.
pub(crate) const SINCE_0_1_1: [Release; 3] = [V0_1_1, V0_1_2, V0_1_3];

impl Release {
    pub(crate) fn path(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("compat/v{self}")).join(name)
    }

    pub(crate) fn recording(self, name: &str) -> String {
        let text = fs::read_to_string(self.path(name)).expect(name);
        assert!(!text.is_empty(), "{name} is empty");
        text
    }

    /// The configuration that the recordings were made with.
    pub(crate) fn options(self) -> Options {
        Options::default().config(&self.recording("server.toml"))
    }

    #[track_caller]
    pub(crate) fn assert_compatible(self, differences: &[String]) {
        assert!(differences.is_empty(), "incompatible with {self}:\n{}", differences.join("\n"));
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}
