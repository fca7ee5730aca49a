//! Turns storage errors into advice for the operator.

use std::path::Path;

use framegate_broker::StartError;
use framegate_storage::StoreError;

use crate::exit::{Exit, FatalError};

impl From<StoreError> for FatalError {
    fn from(error: StoreError) -> Self {
        startup_error(&error)
    }
}

impl From<StartError> for FatalError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Store(error) => error.into(),
            StartError::Record { .. } => FatalError::usage(format!(
                "{error}; start the version of framegate that wrote it, or pass --data-dir with another directory"
            )),
            StartError::Gap { .. } => FatalError::storage(format!("{error}; restore the log from a backup")),
            other => FatalError::failed(other),
        }
    }
}

/// Describes an error of the backend with this name. The usual advice applies only to the bundled backends.
pub(crate) fn backend_error(backend: &str, error: StartError) -> FatalError {
    match &error {
        StartError::Store(cause) if !is_bundled(backend) => {
            FatalError { message: backend_failure(backend, cause), ..error.into() }
        }
        _ => error.into(),
    }
}

/// Like [`backend_error`], for a running server.
pub(crate) fn backend_failure(backend: &str, error: &StoreError) -> String {
    if is_bundled(backend) {
        return failure_message(error);
    }
    format!("{error}; check the storage backend \"{backend}\" and its options")
}

fn is_bundled(backend: &str) -> bool {
    matches!(backend, "journal" | "jetstream")
}

/// Returns whether the path in a storage error names a JetStream stream instead of a file.
fn is_stream(path: &Path) -> bool {
    path.to_string_lossy().starts_with("stream FG_")
}

/// Describes a storage error that prevents startup.
pub(crate) fn startup_error(error: &StoreError) -> FatalError {
    match error {
        StoreError::Misconfigured { .. } => FatalError::usage(format!("{error}; check [storage.jetstream]")),
        StoreError::Unavailable { .. } => {
            FatalError { exit: Exit::Unavailable, message: failure_message(error) }
        }
        StoreError::NotEmpty { .. } => FatalError::usage(error),
        StoreError::Unfinished { .. } => FatalError::usage(format!(
            "{error}; run framegate migrate again, or empty the directory and run framegate restore again"
        )),
        StoreError::InUse { path } | StoreError::Version { path, .. } if is_stream(path) => {
            FatalError::usage(error)
        }
        StoreError::Corrupt { file: path, .. } | StoreError::Io { path, .. } if is_stream(path) => {
            FatalError::storage(failure_message(error))
        }
        StoreError::InUse { path } => FatalError::usage(format!(
            "data directory {} is in use by another process; stop the other framegate, or pass --data-dir with \
             another directory",
            path.display()
        )),
        StoreError::Version { path, found, supported } => FatalError::usage(format!(
            "{} has format version {found}, this version of framegate reads up to {supported}; start the version \
             that wrote it, or pass --data-dir with another directory",
            path.display()
        )),
        StoreError::Io { .. } => FatalError::usage(format!(
            "{error}; the data directory must be writable by this user: change its permissions, or pass --data-dir with another"
        )),
        StoreError::Full { .. } => {
            FatalError::usage(format!("{error}; free some space, or pass --data-dir with another directory"))
        }
        StoreError::Corrupt { file, .. } => {
            // The path is either the data directory or a file in it.
            let inside = !file.is_dir();
            let dir = file.parent().filter(|_| inside).unwrap_or(file).display();
            FatalError::storage(format!(
                "{error}; nothing was discarded: put the file back, restore the directory from a backup, or save \
                 the intact data with: framegate repair {dir} {dir}-repaired"
            ))
        }
        other => FatalError::storage(failure_message(other)),
    }
}

/// Describes a storage failure of a running server.
pub(crate) fn failure_message(error: &StoreError) -> String {
    let hint = match error {
        StoreError::Fenced { .. } => "another process took the shard over; stop one of the two",
        StoreError::Unavailable { .. } => {
            "check storage.jetstream.servers, and that a majority of the NATS servers is running"
        }
        StoreError::Corrupt { file: path, .. }
        | StoreError::Fatal { path, .. }
        | StoreError::Io { path, .. }
            if is_stream(path) =>
        {
            "check the logs of the NATS servers, and restore the stream from a backup if it is damaged"
        }
        _ => {
            "check the disk (dmesg, SMART, mount), then start framegate again: confirmed messages are in the journal"
        }
    };
    format!("{error}; {hint}")
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use framegate_storage::Resource;

    use super::*;

    #[test]
    fn startup_errors_suggest_a_fix() {
        let path = || PathBuf::from("/d");
        let error = startup_error(&StoreError::InUse { path: path() });
        assert_eq!(error.exit, Exit::Usage);
        assert_eq!(
            error.message,
            "data directory /d is in use by another process; stop the other framegate, or pass --data-dir with \
             another directory"
        );
        let error = startup_error(&StoreError::Version { path: path(), found: 9, supported: 1 });
        assert_eq!(error.exit, Exit::Usage);
        assert!(error.message.contains("format version 9") && error.message.contains("--data-dir"));
        let denied = StoreError::Io {
            action: "create",
            path: path(),
            detail: "Permission denied (os error 13)".into(),
        };
        let error = startup_error(&denied);
        assert_eq!(error.exit, Exit::Usage);
        assert!(
            error.message.starts_with(
                "create /d: Permission denied (os error 13); the data directory must be writable"
            )
        );
        assert_eq!(startup_error(&StoreError::Full { what: Resource::Disk }).exit, Exit::Usage);
        let file = PathBuf::from("/d/seg-00000000000000000001.log");
        let corrupt = StoreError::Corrupt { file, offset: 7, detail: "checksum".into() };
        let error = startup_error(&corrupt);
        assert_eq!(error.exit, Exit::Storage);
        let command = "with: framegate repair /d /d-repaired";
        assert!(error.message.contains("at byte 7: checksum") && error.message.ends_with(command));
    }
}
