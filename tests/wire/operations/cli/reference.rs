//! Checks the shell completions, and that `docs/reference/configuration.md` has exactly the keys that the binary
//! accepts. `tests/tidy/reference` generates that page from `deploy/framegate.toml`.

use std::collections::BTreeSet;

use regex_lite::Regex;

use super::Cli;
use super::configuration::check;

type Names = BTreeSet<String>;

/// Tables whose keys the user chooses, and whose values are sections.
const NAMED_SECTIONS: [&str; 2] = ["listeners", "engines"];

/// Returns the first group of each match.
fn captures(pattern: &str, text: &str) -> Names {
    Regex::new(pattern).expect("a pattern").captures_iter(text).map(|found| found[1].to_owned()).collect()
}

#[test]
fn completions_cover_subcommands_and_flags() {
    for shell in ["bash", "ZSH", "fish"] {
        let script = Cli { env: Vec::new(), stdin: Vec::new() }.ok(&format!("completions {shell}"));
        assert!(script.contains("set-password") && script.contains("dead-letter-key"), "{shell}");
    }
}

/// Returns the keys of a section, which the error for an unknown key lists. A plain value has none.
///
/// `template` is a configuration in which `@` stands for the value of the section.
fn accepted_keys(template: &str) -> (Names, String) {
    let Err(error) = check(template.replace('@', "{ zzz = 1 }"), &[], &[]) else {
        return (Names::new(), String::new());
    };
    if error.contains(", expected a sequence") {
        return accepted_keys(&template.replace('@', "[@]"));
    }
    let list = error.split_once("unknown field `zzz`").or_else(|| error.split_once("zzz: unknown key; "));
    let list = list.map_or("", |(_, list)| list.split_once(" has ").map_or(list, |(_, list)| list));
    (captures(r"(?m)(\w+)(?:`|,|$)", list), template.to_owned())
}

/// Collects the paths of the plain values below `path`. Those in `plain` need no probing.
fn collect_keys(path: &str, template: &str, plain: &Names, keys: &mut Names) {
    if NAMED_SECTIONS.contains(&path) {
        return collect_keys(&format!("{path}.NAME"), &template.replace('@', "{ NAME = @ }"), plain, keys);
    }
    if path == "protocols.socket" {
        let template = "listeners.NAME = { kind = 'socket', addr = 'off' }\nprotocols.socket.NAME = @";
        return collect_keys("protocols.socket.NAME", template, plain, keys);
    }
    let (children, template) =
        if plain.contains(path) { Default::default() } else { accepted_keys(template) };
    if children.is_empty() {
        keys.insert(path.to_owned());
    }
    for child in children {
        collect_keys(
            &format!("{path}.{child}"),
            &template.replace('@', &format!("{{ {child} = @ }}")),
            plain,
            keys,
        );
    }
}

/// Returns the keys that have a scalar default.
fn scalar_keys() -> Names {
    let mut section = String::new();
    let mut keys = Names::new();
    for line in check("", &[], &[]).expect("the defaults").lines() {
        match line.split_once(" = ") {
            Some((key, value)) if !value.starts_with('[') => drop(keys.insert(format!("{section}{key}"))),
            None if line.starts_with('[') => section = format!("{}.", line.trim_matches(['[', ']'])),
            _ => {}
        }
    }
    keys
}

/// Returns the path of each key on the page, with its row.
fn documented_keys() -> Vec<(String, &'static str)> {
    let page = include_str!("../../../../docs/reference/configuration.md");
    let mut keys = Vec::new();
    for table in page.split("\n\n") {
        let prefix = match captures(r"^\| Key in `\[+([\w.]+)", table).first() {
            Some(section) => format!("{section}."),
            None if table.starts_with("| Top-level key") => String::new(),
            None => continue,
        };
        for row in table.lines() {
            keys.extend(captures(r"^\| `(\w+)`", row).iter().map(|key| (format!("{prefix}{key}"), row)));
        }
    }
    keys
}

#[test]
fn the_configuration_reference_matches_the_accepted_keys() {
    let error = check("zzz = 1", &[], &[]).expect_err("an unknown key");
    let mut sections = captures(r"`(\w+)`", &error);
    sections.retain(|key| key != "zzz" && key != "protocols");
    let protocols = framegate_adaptor_api::internal::protocols().expect("the registry");
    let names = protocols.iter().map(|plugin| plugin.name);
    let names = names.filter(|name| !harness::lines::EXAMPLES.contains(name));
    sections.extend(names.map(|name| format!("protocols.{name}")));
    let mut accepted = Names::new();
    let plain = scalar_keys();
    for section in sections {
        collect_keys(&section, &format!("{section} = @"), &plain, &mut accepted);
        // The server accepts this key for every WebSocket protocol, so the protocol's own error may omit it.
        let origins = format!("{section}.cors_origins");
        if section.starts_with("protocols.") && check(format!("{origins} = []"), &[], &[]).is_ok() {
            accepted.insert(origins);
        }
    }

    let mut documented = Names::new();
    for (path, row) in documented_keys() {
        // A list of tables, such as `permissions`, has one row that names the keys of its tables.
        let members = Names::from_iter(captures(r"`(\w+)`", row).iter().map(|name| format!("{path}.{name}")));
        let members = &members & &accepted;
        documented.extend(if members.is_empty() { Names::from([path]) } else { members });
    }
    assert_eq!(&accepted - &documented, Names::new(), "keys that deploy/framegate.toml lacks");
    assert_eq!(&documented - &accepted, Names::new(), "keys that do not exist");
}
