//! Both clients over TLS.

use std::fs;

use framegate_client::bunqueue::{self, NewJob, PullOptions};
use framegate_client::messagex::{self, Message};
use framegate_client::{Error, Tls};
use harness::{Gateway, Options};

use super::options;
use crate::tls::authority::{Authority, tls_setting};

fn trusting(authority: &Authority) -> Tls {
    Tls::new().root_certificates(fs::read(&authority.file).expect("read"))
}

#[tokio::test]
async fn tls_verifies_the_server_and_presents_a_client_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ours");
    let other = Authority::new(dir.path(), "others");
    let server = authority.certify("server");
    let gateway = Gateway::start_with(Options::default().config(&format!(
        "[listeners.bunqueue]\ntls = {}\n[listeners.messagex]\ntls = {}\n",
        tls_setting(&server, None),
        tls_setting(&server, Some(&authority.file)),
    )));

    // The data spans many TLS records and exceeds the socket buffers.
    let address = gateway.address("bunqueue");
    let jobs = bunqueue::Client::connect_with(&address, options().tls(trusting(&authority))).await.unwrap();
    let data = "x".repeat(5 << 20);
    jobs.push("q", &NewJob::new("n", &data)).await.unwrap();
    assert!(jobs.pull("q", &PullOptions::new()).await.unwrap().unwrap().data() == Ok(data));

    for tls in [trusting(&other), trusting(&authority).server_name("other.example")] {
        let error = bunqueue::Client::connect_with(&address, options().tls(tls)).await.unwrap_err();
        assert!(
            matches!(&error, Error::NotConnected(text) if text.contains("invalid peer certificate")),
            "{error}"
        );
    }
    assert!(bunqueue::Client::connect_with(&address, options()).await.is_err());

    let address = gateway.address("messagex");
    let error =
        messagex::Client::connect_with(&address, options().tls(trusting(&authority))).await.unwrap_err();
    assert!(matches!(error, Error::NotConnected(_)), "{error}");
    let files = authority.certify("shop");
    let tls = trusting(&authority)
        .client_certificate(fs::read(files.certificate).unwrap(), fs::read(files.key).unwrap());
    let messages = messagex::Client::connect_with(&address, options().tls(tls)).await.unwrap();
    assert!(messages.publish("", "q", &Message::new(1)).await.unwrap().routed);
}
