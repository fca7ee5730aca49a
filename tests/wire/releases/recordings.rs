//! Reads the stored data of each release, and the interface of the latest one.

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
pub(crate) const V0_1_4: Release = Release("0.1.4");

/// The release that `tests/compat/interface` records.
pub(crate) const LATEST: Release = V0_1_4;

/// The releases that have users, backups and JetStream logs.
pub(crate) const SINCE_0_1_1: [Release; 4] = [V0_1_1, V0_1_2, V0_1_3, V0_1_4];

pub(crate) fn interface_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/interface").join(name)
}

/// Returns the lines of a file in `tests/compat/interface`, without comments and empty lines.
pub(crate) fn interface(name: &str) -> Vec<String> {
    let text = fs::read_to_string(interface_path(name)).expect(name);
    let lines: Vec<_> =
        text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect();
    assert!(!lines.is_empty(), "{name} is empty");
    lines
}

#[track_caller]
pub(crate) fn assert_interface_kept(name: &str, differences: &[String]) {
    assert!(
        differences.is_empty(),
        "incompatible with {LATEST}; if the change is deliberate, edit tests/compat/interface/{name}:\n{}",
        differences.join("\n")
    );
}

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
