//! Servers that require a bearer token. Each function returns the server and the header line of its clients.

use std::io;
use std::process::Command;

use crate::servers::{Binary, Server};
use crate::tools::output;

pub(super) fn stored_token(binary: Binary, server: Server) -> io::Result<(Server, String)> {
    let url = format!("http://{}", server.http);
    let create = |arguments: &[&str]| {
        output(Command::new(binary.path()).args(["tokens", "create", "--all", "--url", &url]).args(arguments))
    };
    // The first token must be an administrator's.
    let administrator = create(&["admin", "--tag", "administrator"])?;
    let token = create(&["bench", &format!("--token={}", administrator.trim())])?;
    Ok((server, header(&token)))
}

pub(super) fn jwt(
    binary: Binary,
    start: impl Fn(&[(&str, &str)]) -> io::Result<Server>,
) -> io::Result<(Server, String)> {
    let keys = tempfile::tempdir()?;
    let private = keys.path().join("private.pem");
    let public = keys.path().join("public.pem");
    output(Command::new("openssl").args(["genrsa", "-out"]).arg(&private).arg("2048"))?;
    let public_key = output(Command::new("openssl").args(["pkey", "-pubout", "-in"]).arg(&private))?;
    std::fs::write(&public, public_key)?;
    let key_list = format!("[{{ algorithm = 'RS256', public_key_file = '{}' }}]", public.display());
    let server = start(&[
        ("FRAMEGATE_AUTH__JWT__ISSUER", "bench"),
        ("FRAMEGATE_AUTH__JWT__AUDIENCE", "framegate"),
        ("FRAMEGATE_AUTH__JWT__KEYS", key_list.as_str()),
    ])?;
    let sign = "jwt sign --subject bench --issuer bench --audience framegate --algorithm RS256 \
        --scope write:topic:bench.# --scope read:topic:bench.# --private-key-file";
    let token = output(Command::new(binary.path()).args(sign.split(' ')).arg(&private))?;
    Ok((server, header(&token)))
}

fn header(token: &str) -> String {
    format!("Authorization: Bearer {}\r\n", token.trim())
}
