//! Opens and validates a bunqueue database without modifying it or its journal files.

use std::fs::{self, DirBuilder, Metadata};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rusqlite::{Connection, Error, OpenFlags, Row, ToSql};

use super::{ORIGINAL, rows};

/// The supported schema version.
const SCHEMA: i64 = 37;
/// Suffixes of the files that can hold changes not yet applied to the database.
const BESIDE: [&str; 2] = ["-wal", "-journal"];

pub(super) struct Database {
    connection: Connection,
    /// Declared last, so that the copy is removed after the connection is closed.
    _copy: Option<Copied>,
}

impl Database {
    /// Opens a database, including the changes in its journal.
    pub(super) fn open(file: &Path) -> Result<Self, String> {
        let file = file.canonicalize().map_err(|error| format!("cannot be read: {error}"))?;
        if !file.is_file() {
            return Err("is not a file".to_owned());
        }
        let has_changes = BESIDE.iter().any(|ending| length(&beside(&file, ending)) > 0);
        // SQLite needs write access to recover a journal, so work on a copy.
        let copy = if has_changes { Some(Copied::make(&file)?) } else { None };
        let connection = match &copy {
            Some(copy) => Connection::open_with_flags(copy.file(), OpenFlags::SQLITE_OPEN_READ_WRITE),
            None => {
                let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
                Connection::open_with_flags(address(&file)?, flags)
            }
        };
        let database = Self { connection: connection.map_err(|error| damaged(&error))?, _copy: copy };
        database.check()?;
        Ok(database)
    }

    /// Checks the integrity, the schema version and the tables.
    fn check(&self) -> Result<(), String> {
        let mut found = String::new();
        self.each("PRAGMA quick_check(1)", &[], |row| {
            found = rows::text(row, 0);
            Ok(())
        })?;
        if found != "ok" {
            return Err(format!("is damaged: {found}"));
        }
        let mut version = None;
        let read = self.each("SELECT max(version) FROM migrations", &[], |row| {
            version = row.get(0).ok();
            Ok(())
        });
        match (read, version) {
            (Ok(()), Some(SCHEMA)) => {}
            (Ok(()), Some(version)) if version > SCHEMA => {
                return Err(format!(
                    "has the newer schema version {version}, expected {SCHEMA} ({ORIGINAL})"
                ));
            }
            (Ok(()), Some(version)) => {
                return Err(format!(
                    "has the older schema version {version}; open it once with {ORIGINAL}, which \
                     upgrades it to version {SCHEMA}"
                ));
            }
            _ => return Err(format!("is not a database of {ORIGINAL}")),
        }
        for (table, columns) in rows::TABLES {
            let sql = format!("SELECT {} FROM {table}", rows::columns(columns));
            let fits = self.connection.prepare(&sql).map(drop);
            fits.map_err(|error| format!("is not a database of {ORIGINAL}: {error}"))?;
        }
        Ok(())
    }

    /// Runs a query and calls `visit` for each row.
    pub(super) fn each(
        &self,
        sql: &str,
        parameters: &[&dyn ToSql],
        mut take: impl FnMut(&Row<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut statement = self.connection.prepare(sql).map_err(|error| damaged(&error))?;
        let mut rows = statement.query(parameters).map_err(|error| damaged(&error))?;
        while let Some(row) = rows.next().map_err(|error| damaged(&error))? {
            take(row)?;
        }
        Ok(())
    }
}

fn damaged(error: &Error) -> String {
    match error.sqlite_error_code() {
        Some(rusqlite::ErrorCode::NotADatabase) => "is not a SQLite database".to_owned(),
        _ => format!("is damaged: {error}"),
    }
}

/// Returns a URI that makes SQLite take no locks and create no files.
fn address(file: &Path) -> Result<String, String> {
    let path = file.to_str().ok_or("has a path that is not UTF-8")?;
    let path = path.replace('%', "%25").replace('?', "%3f").replace('#', "%23");
    Ok(format!("file:{path}?immutable=1"))
}

fn beside(file: &Path, ending: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

fn length(file: &Path) -> u64 {
    file.metadata().map_or(0, |metadata| metadata.len())
}

/// A temporary copy of a database and its journal files, in a private directory.
struct Copied(PathBuf);

impl Copied {
    fn make(file: &Path) -> Result<Self, String> {
        let folder = std::env::temp_dir().join(format!("framegate-import-{}", uuid::Uuid::new_v4()));
        let failed = |error: std::io::Error| {
            let folder = folder.display();
            format!("cannot be copied to {folder}: {error}; set TMPDIR to a directory with more space")
        };
        DirBuilder::new().mode(0o700).create(&folder).map_err(failed)?;
        let copy = Self(folder.clone());
        let state =
            || ["", BESIDE[0], BESIDE[1]].map(|ending| beside(file, ending).metadata().map(stamp).ok());
        let before = state();
        for ending in ["", BESIDE[0], BESIDE[1]] {
            let from = beside(file, ending);
            if from.exists() {
                fs::copy(from, beside(&copy.file(), ending)).map_err(failed)?;
            }
        }
        match state() == before {
            true => Ok(copy),
            false => Err("is being written to: stop the other server first".to_owned()),
        }
    }

    fn file(&self) -> PathBuf {
        self.0.join("copy.db")
    }
}

fn stamp(metadata: Metadata) -> (u64, Option<std::time::SystemTime>) {
    (metadata.len(), metadata.modified().ok())
}

impl Drop for Copied {
    fn drop(&mut self) {
        // Cleanup of the temporary directory is best effort.
        let _ = fs::remove_dir_all(&self.0);
    }
}
