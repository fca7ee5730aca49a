//! Starts a server that requires a bearer token, and obtains one.

use std::io;
use std::process::{Command, Stdio};

use crate::pubsub::ServerKind;
use crate::servers::Server;

/// The name in the results of a server whose clients have a stored token.
pub(super) const STORED_TOKEN: &str = "stored token";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Login {
    Anonymous,
    StoredToken,
    /// One RS256 token for all connections.
    Jwt,
}

impl Login {
    /// Starts a server, and returns it with the header lines of its clients. Peers are always anonymous.
    pub(super) fn start(self, kind: ServerKind) -> io::Result<(Server, String)> {
        let (server, token) = match (kind, self) {
            (ServerKind::Framegate(binary), Self::StoredToken) => {
                let mut server = kind.start(&[])?;
                server.name = STORED_TOKEN;
                let create = |arguments: &[&str]| {
                    let url = format!("http://{}", server.http);
                    output(
                        Command::new(binary.path())
                            .args(["tokens", "create", "--all", "--url", &url])
                            .args(arguments),
                    )
                };
                // The first token must be an administrator's.
                let administrator = create(&["admin", "--tag", "administrator"])?;
                let token = create(&["bench", &format!("--token={}", administrator.trim())])?;
                (server, token)
            }
            (ServerKind::Framegate(binary), Self::Jwt) => {
                let keys = tempfile::tempdir()?;
                let (private, public) = (keys.path().join("private.pem"), keys.path().join("public.pem"));
                output(Command::new("openssl").args(["genrsa", "-out"]).arg(&private).arg("2048"))?;
                let public_key =
                    output(Command::new("openssl").args(["pkey", "-pubout", "-in"]).arg(&private))?;
                std::fs::write(&public, public_key)?;
                let key_list =
                    format!("[{{ algorithm = 'RS256', public_key_file = '{}' }}]", public.display());
                let server = kind.start(&[
                    ("FRAMEGATE_AUTH__JWT__ISSUER", "bench"),
                    ("FRAMEGATE_AUTH__JWT__AUDIENCE", "framegate"),
                    ("FRAMEGATE_AUTH__JWT__KEYS", &key_list),
                ])?;
                let sign = "jwt sign --subject bench --issuer bench --audience framegate --algorithm RS256 \
                    --scope write:topic:bench.# --scope read:topic:bench.# --private-key-file";
                (server, output(Command::new(binary.path()).args(sign.split(' ')).arg(&private))?)
            }
            _ => return Ok((kind.start(&[])?, String::new())),
        };
        Ok((server, format!("Authorization: Bearer {}\r\n", token.trim())))
    }
}

/// Runs a command and returns its standard output.
fn output(command: &mut Command) -> io::Result<String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| io::Error::other(format!("{command:?}: {error}")))?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{command:?} ended with {}: {reason}", output.status)));
    }
    String::from_utf8(output.stdout).map_err(io::Error::other)
}
