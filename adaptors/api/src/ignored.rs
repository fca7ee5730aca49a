//! Warnings about options that are accepted for compatibility but have no effect.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// Clients choose the names, so both their number and their length are bounded.
const OPTIONS_MAX: usize = 256;
const OPTION_CHARS_MAX: usize = 80;

/// Logs that `option` has no effect, once per process and for at most 256 different options.
pub fn warn_ignored(protocol: &'static str, option: &str, reason: &'static str) {
    static WARNED: Mutex<BTreeSet<(&str, String, &str)>> = Mutex::new(BTreeSet::new());
    let option: String = option.chars().take(OPTION_CHARS_MAX).collect();
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    if warned.len() < OPTIONS_MAX && warned.insert((protocol, option.clone(), reason)) {
        tracing::warn!(protocol, ?option, reason, "ignoring option");
    }
}
