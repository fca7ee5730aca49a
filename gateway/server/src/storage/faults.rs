//! Fault injection for end-to-end tests, configured by `FRAMEGATE_FAULTS`, a comma-separated list.

use std::path::PathBuf;

use crate::exit::FatalError;

const ALLOWED: &str = "confirm-before-sync, hold-unsynced, block-sync-while=PATH, fail-sync-when=PATH, \
                       full-when=PATH, fail-write-when=PATH, low-when=PATH, quota=BYTES, no-fencing";

#[derive(Debug)]
pub(super) struct Faults {
    pub(super) journal: framegate_storage_journal::Faults,
    /// JetStream accepts the writes of a replaced owner.
    pub(super) no_fencing: bool,
}

pub(super) fn from_environment() -> Result<Faults, FatalError> {
    parse(&std::env::var("FRAMEGATE_FAULTS").unwrap_or_default())
}

fn parse(list: &str) -> Result<Faults, FatalError> {
    let mut faults = framegate_storage_journal::Faults::default();
    let mut no_fencing = false;
    for entry in list.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
        match entry.split_once('=') {
            None if entry == "confirm-before-sync" => faults.confirm_before_sync = true,
            None if entry == "no-fencing" => no_fencing = true,
            None if entry == "hold-unsynced" => faults.hold_unsynced = true,
            Some(("block-sync-while", path)) => faults.block_sync_while = Some(PathBuf::from(path)),
            Some(("fail-sync-when", path)) => faults.fail_sync_when = Some(PathBuf::from(path)),
            Some(("full-when", path)) => faults.full_when = Some(PathBuf::from(path)),
            Some(("fail-write-when", path)) => faults.fail_write_when = Some(PathBuf::from(path)),
            Some(("low-when", path)) => faults.low_when = Some(PathBuf::from(path)),
            Some(("quota", bytes)) if bytes.parse::<u64>().is_ok() => faults.quota = bytes.parse().ok(),
            _ => {
                return Err(FatalError::usage(format!(
                    "environment FRAMEGATE_FAULTS: unknown fault {entry:?}; expected one of {ALLOWED}"
                )));
            }
        }
    }
    if !list.is_empty() {
        tracing::warn!("storage faults are enabled: {list}");
    }
    Ok(Faults { journal: faults, no_fencing })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_known_faults_and_rejects_others() {
        let faults = parse(
            "confirm-before-sync, hold-unsynced,block-sync-while=/a,fail-sync-when=/b,full-when=/c,\
             fail-write-when=/d,low-when=/e,quota=4096",
        )
        .expect("parse failed")
        .journal;
        assert!(parse("no-fencing").expect("parse failed").no_fencing);
        assert_eq!(faults.fail_write_when, Some(PathBuf::from("/d")));
        assert_eq!((faults.low_when, faults.quota), (Some(PathBuf::from("/e")), Some(4096)));
        assert!(parse("quota=much").is_err());
        assert!(faults.confirm_before_sync && faults.hold_unsynced);
        assert_eq!(faults.block_sync_while, Some(PathBuf::from("/a")));
        assert_eq!(faults.fail_sync_when, Some(PathBuf::from("/b")));
        assert_eq!(faults.full_when, Some(PathBuf::from("/c")));
        assert!(parse("slow").expect_err("refused").message.contains("unknown fault \"slow\""));
    }
}
