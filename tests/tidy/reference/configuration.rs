//! Generates `docs/reference/configuration.md` from the comments in `deploy/framegate.toml`.
//!
//! - `# --- Title ---` starts a section of the page.
//! - The comment directly above a table's header or a key describes it. A key without a comment is only an
//!   example, and is left out.
//! - `##` marks a key that the tests of the template must not uncomment, such as a second form of a secret.
//! - A key's default is the one that `--check` prints, or else its value in the template. If its comment ends
//!   with `Required.` or `Default: TEXT.`, that value is an example instead.
//!
//! `tests/wire/operations/cli/reference.rs` checks that the page has every key that the server accepts.

use std::collections::BTreeMap;

use framegate_adaptor_api::{DefaultListener, Serve};

use super::units::with_unit;
use super::{assert_page_is_current, framegate, read, regex, row, table, with_contents};

/// Returns the values that `--check` prints for an empty configuration, by the path of their key.
fn defaults() -> BTreeMap<String, String> {
    let mut prefix = String::new();
    let mut defaults = BTreeMap::new();
    for line in framegate(&["--check"]).lines() {
        if line.starts_with('[') {
            prefix = format!("{}.", line.trim_matches(['[', ']']));
        } else if let Some((key, value)) = line.split_once(" = ") {
            defaults.insert(format!("{prefix}{key}"), value.to_owned());
        }
    }
    defaults
}

/// Returns the table of the built-in listeners.
fn listeners() -> String {
    let mut text = table(&["Listener", "Port", "By default", "Serves"]);
    text += &row(&[
        "`http`",
        "8080",
        "on",
        "The console, the [admin API](admin-api.md) and [metrics](metrics.md)",
    ]);
    let mut protocols = framegate_adaptor_api::internal::protocols().expect("the registry");
    protocols.sort_by_key(|protocol| protocol.name);
    for protocol in protocols {
        let is_http = |name: &str| {
            protocol.mounts.iter().any(|mount| mount.name == name && !matches!(mount.serve, Serve::Stream(_)))
        };
        for mount in protocol.mounts {
            let (port, state) = match mount.default {
                DefaultListener::Port(port) => (port.to_string(), "on".to_owned()),
                DefaultListener::Off(port) => (port.to_string(), "off".to_owned()),
                DefaultListener::Secure(port) => (port.to_string(), "off, and requires TLS".to_owned()),
                DefaultListener::Shared("http") => ("that of `http`".to_owned(), "on".to_owned()),
                DefaultListener::Shared(other) if is_http(other) => {
                    (format!("that of `{other}`"), format!("on while `{other}` is on"))
                }
                DefaultListener::Shared(other) => {
                    ("that of `http`".to_owned(), format!("on while another `{other}` listener is on"))
                }
            };
            let page = link(&format!("docs/protocols/{}.md", protocol.name));
            text += &row(&[&format!("`{}`", mount.name), &port, &state, &page]);
        }
    }
    text += &row(&["`health`", "", "off", "Only the health checks and metrics"]);
    text + &row(&["`cluster`", "", "off", "Links between the nodes of a cluster"])
}

/// Turns the paths of the manual's pages into links.
fn link(text: &str) -> String {
    regex(r"docs/([\w/-]+\.md)").replace_all(text, "[$1](../$1)").into_owned()
}

/// Returns the row of a key. `value` is its default, unless the comment says otherwise.
fn key_row(key: &str, value: &str, comment: &str) -> String {
    let (description, default) = if let Some(description) = comment.strip_suffix(" Required.") {
        (description, "required".to_owned())
    } else if let Some((description, default)) = comment.split_once(" Default: ") {
        (description, default.trim_end_matches('.').to_owned())
    } else {
        let readable = value.parse().ok().and_then(|number| with_unit(key, number));
        (comment, readable.map_or_else(|| format!("`{value}`"), |text| format!("`\"{text}\"`")))
    };
    row(&[&format!("`{key}`"), &default, &link(description)])
}

#[test]
fn the_page_matches_the_template() {
    let title = regex("^--- (.+) ---$");
    let key = regex("^([a-z_.]+) = (.+)$");
    let chosen_name = regex(r"^\[(listeners|engines|protocols\.socket)\.[\w-]+");
    let template = read("deploy/framegate.toml");
    let defaults = defaults();
    let mut text = String::new();
    let mut comment = Vec::new();
    // The header of the template's current table, and that of the last table on the page.
    let mut header = String::new();
    let mut shown = None;
    let mut introduction = String::new();
    for line in template.lines().map(|line| line.trim_start_matches('#').trim()) {
        if let Some(found) = title.captures(line) {
            text += &format!("\n## {}\n", &found[1]);
            if &found[1] == "Listeners" {
                text += &listeners();
            }
        } else if line.starts_with('[') {
            header = chosen_name.replace(line, "[$1.NAME").into_owned();
            introduction = link(&comment.join(" "));
        } else if let Some(found) = key.captures(line).filter(|_| !comment.is_empty()) {
            if shown.as_ref() != Some(&header) {
                if !introduction.is_empty() {
                    text += &format!("\n{introduction}\n");
                }
                let keys =
                    if header.is_empty() { "Top-level key".to_owned() } else { format!("Key in `{header}`") };
                text += &table(&[&keys, "Default", "Description"]);
                shown = Some(header.clone());
            }
            let path = format!("{}.{}", header.trim_matches(['[', ']']), &found[1]);
            let value = defaults.get(path.trim_start_matches('.')).map_or(&found[2], String::as_str);
            text += &key_row(&found[1], value, &comment.join(" "));
        } else if !line.is_empty() && !key.is_match(line) {
            comment.push(line);
            continue;
        }
        comment.clear();
    }
    assert_page_is_current("configuration", &with_contents("Sections", &text));
}
