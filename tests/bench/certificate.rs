//! A self-signed certificate for `localhost`.

use std::io;
use std::process::Command;

use tempfile::TempDir;

use crate::tools::output;

const CREATE: &str = "req -x509 -nodes \
    -subj /CN=localhost -addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE";

/// Its files are removed on drop.
pub(crate) struct Certificate {
    pub(crate) file: String,
    pub(crate) key_file: String,
    _home: TempDir,
}

impl Certificate {
    pub(crate) fn create() -> io::Result<Self> {
        Self::with_key("-newkey ec -pkeyopt ec_paramgen_curve:P-256")
    }

    pub(crate) fn create_rsa() -> io::Result<Self> {
        Self::with_key("-newkey rsa:2048")
    }

    fn with_key(key_options: &str) -> io::Result<Self> {
        let home = tempfile::tempdir()?;
        let file = home.path().join("server.pem").display().to_string();
        let key_file = home.path().join("server.key").display().to_string();
        output(
            Command::new("openssl")
                .args(CREATE.split(' ').chain(key_options.split(' ')))
                .args(["-out", &file, "-keyout", &key_file]),
        )?;
        Ok(Self { file, key_file, _home: home })
    }
}
