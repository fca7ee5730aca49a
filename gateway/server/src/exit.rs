//! Exit codes and fatal errors.

use std::fmt;
use std::process::ExitCode;

/// The exit status of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Success,
    /// A client command failed, or connections were aborted at the end of the grace period.
    Failed,
    /// The server answered a client command with this HTTP error status. The code is that of `Failed`.
    Refused {
        status: u16,
    },
    /// An invalid flag, configuration, address or data directory.
    Usage,
    /// Storage failed. Unconfirmed messages may be lost.
    Storage,
    /// Remote storage did not answer in time. The code is that of `Storage`, but a retry may succeed.
    Unavailable,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Success => 0,
            Exit::Failed | Exit::Refused { .. } => 1,
            Exit::Usage => 2,
            Exit::Storage | Exit::Unavailable => 70,
        })
    }
}

/// An error that ends the process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FatalError {
    pub(crate) exit: Exit,
    /// One line that tells the operator what failed and how to fix it.
    pub(crate) message: String,
}

impl FatalError {
    /// Exit code 2. The message may quote a setting or a flag, so a private key that was pasted there is masked.
    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self { exit: Exit::Usage, message: mask_private_key(message.to_string()) }
    }

    /// Exit code 1.
    pub(crate) fn failed(message: impl fmt::Display) -> Self {
        Self { exit: Exit::Failed, message: message.to_string() }
    }

    /// Exit code 70.
    pub(crate) fn storage(message: impl fmt::Display) -> Self {
        Self { exit: Exit::Storage, message: message.to_string() }
    }
}

/// Masks the text from the first marker of a PEM private key to the last. A truncated key has no end marker, so the
/// mask extends to the next colon or comma, which base64 does not contain.
fn mask_private_key(message: String) -> String {
    const MARKER: &str = "PRIVATE KEY-----";
    let Some(((before, _), (_, after))) = message.split_once(MARKER).zip(message.rsplit_once(MARKER)) else {
        return message;
    };
    let before = before.split_once("-----BEGIN").map_or(before, |(before, _)| before);
    let before = before.trim_end_matches(['"', '\n']);
    format!("{before}***{}", after.trim_start_matches(|c: char| !matches!(c, ':' | ',')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_errors_mask_private_keys() {
        let start = "-----BEGIN EC PRIVATE KEY-----\nMC4C";
        let key = format!("{start}AQAw\n-----END EC PRIVATE KEY-----\n");
        for (message, masked) in [
            (format!("cannot read key_file {key}: not found"), "cannot read key_file ***: not found"),
            (format!("key_file = {start:?}: not found"), "key_file = ***: not found"),
            (
                format!("tls = \"{start}: invalid type: string {key:?}, expected a table"),
                "tls = ***, expected a table",
            ),
        ] {
            assert_eq!(FatalError::usage(message).message, masked);
        }
    }
}
