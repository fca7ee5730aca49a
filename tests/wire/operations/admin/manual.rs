//! The manual that the server embeds. The suite `console` renders and searches it in a browser.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use harness::client::Client;

use super::console::start_secured;

/// The most that the manual may add to the binary: its contents, pictures, examples and script.
const MANUAL_BYTES_MAX: usize = 1 << 20;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the text of each page by its path. Pictures and examples have no text.
fn contents(client: &Client) -> BTreeMap<String, String> {
    let response = client.fetch("/console/manual/contents.gz");
    let mut text = String::new();
    GzDecoder::new(response.body.as_slice()).read_to_string(&mut text).expect("compressed text");
    let fields: Vec<&str> = text.split_terminator('\0').collect();
    fields.chunks(2).map(|entry| (entry[0].to_owned(), entry[1].to_owned())).collect()
}

/// Returns the Markdown files in a folder of the repository and its subfolders, except the examples.
fn pages_in(folder: &str) -> Vec<String> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(repository().join(folder)).expect("a folder").flatten() {
        let path = format!("{folder}/{}", entry.file_name().display());
        if path.ends_with(".md") {
            pages.push(path);
        } else if entry.path().is_dir() && path != "docs/examples" {
            pages.extend(pages_in(&path));
        }
    }
    pages
}

#[test]
fn the_manual_equals_the_repository_and_stays_within_its_size() {
    let (gateway, ..) = start_secured();
    let client = gateway.http();
    let contents = contents(&client);
    let linked = ["README.md", "CHANGELOG.md", "docs/console.png", "deploy/monitoring/alerts.yml"];
    for path in pages_in("docs").iter().map(String::as_str).chain(linked) {
        assert!(contents.contains_key(path), "{path} is not served, because no page links to it");
    }
    let size = |path| client.fetch(path).body.len();
    let mut bytes = size("/console/manual/contents.gz") + size("/console/manual.js");
    for (path, text) in contents {
        let served = if path.ends_with(".md") {
            text.into_bytes()
        } else {
            let file = client.fetch(&format!("/console/manual/{path}")).body;
            bytes += file.len();
            file
        };
        assert!(served == fs::read(repository().join(&path)).expect("a file"), "{path} differs");
    }
    assert!(bytes <= MANUAL_BYTES_MAX, "the manual has {bytes} bytes, but the limit is {MANUAL_BYTES_MAX}");
}

#[test]
fn the_manual_serves_only_linked_files_and_none_that_can_run() {
    let (gateway, ..) = start_secured();
    let fetch = |path: &str| gateway.http().fetch(&format!("/console/manual/{path}"));
    for (path, content_type) in [
        ("docs/console.png", "image/png"),
        ("docs/examples/reports/index.html", "text/plain; charset=utf-8"),
        ("docs/examples/reports/page.js", "text/plain; charset=utf-8"),
    ] {
        let response = fetch(path);
        assert_eq!((response.status, response.header("content-type")), (200, Some(content_type)), "{path}");
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
        assert!(response.header("content-security-policy").is_some_and(|policy| policy.ends_with("sandbox")));
    }
    for path in ["Cargo.toml", "docs/../Cargo.toml", "docs/examples", "docs/examples/syslog/src/main.rs"] {
        assert_eq!(fetch(path).status, 404, "{path}");
    }
}

#[test]
fn the_manual_is_found_without_its_slash_and_is_not_sent_twice() {
    let (gateway, ..) = start_secured();
    let redirect = gateway.http().fetch("/console/manual");
    assert_eq!((redirect.status, redirect.header("location")), (307, Some("manual/")));

    let first = gateway.http().fetch("/console/manual/contents.gz");
    let revalidate = |tag| gateway.http().header("If-None-Match", tag).fetch("/console/manual/contents.gz");
    assert_eq!(revalidate(first.header("etag").expect("a tag")).status, 304);
    assert_eq!(revalidate("\"of another build\"").body, first.body);
}
