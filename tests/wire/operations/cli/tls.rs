//! The remedies that client commands suggest when they cannot talk to a listener.

use harness::{Gateway, Options};

use super::Cli;
use crate::tls::authority::{Authority, CertificateFiles, tls_setting};

/// Starts a server whose `cloudevents` listener has TLS, and whose `http` listener has none.
fn start(files: &CertificateFiles) -> Gateway {
    let tls = tls_setting(files, None);
    let config = format!("[listeners.cloudevents]\naddr = '127.0.0.1:0'\ntls = {tls}\n");
    Gateway::start_with(Options::default().config(&config))
}

#[test]
fn a_wrong_scheme_or_authority_file_is_explained() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let gateway = start(&Authority::new(dir.path(), "ours").certify("server"));
    let secure = gateway.address("cloudevents");
    let plain = gateway.address("http");
    let missing = dir.path().join("missing.pem");
    let cli = Cli::new(&gateway).env("SSL_CERT_FILE", missing.to_str().expect("a path"));

    cli.fails(&format!("health --url http://{secure}"), 1, "use https:// if it has TLS");
    cli.fails(&format!("health --url https://{plain}"), 1, "use http:// if the listener has no TLS");
    cli.fails(
        &format!("health --url https://{secure}"),
        1,
        &format!("cannot read SSL_CERT_FILE {missing:?}"),
    );
}

#[test]
fn a_ca_certificate_on_the_listener_is_explained() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let gateway = start(&authority.certify_as_ca("server"));
    let cli = Cli::new(&gateway).env("SSL_CERT_FILE", authority.file.to_str().expect("a path"));

    cli.fails(&format!("health --url https://{}", gateway.address("cloudevents")), 1, "CA:FALSE");
}
