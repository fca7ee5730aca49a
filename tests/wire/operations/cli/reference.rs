//! Compares `docs/reference/cli.md` and `docs/reference/configuration.md` with the commands and keys that the binary accepts.

use std::collections::{BTreeMap, BTreeSet};

use regex_lite::Regex;

use super::Cli;
use super::configuration::check;

type Names = BTreeSet<String>;

/// Tables whose keys the user chooses, and whose values are sections.
const NAMED_SECTIONS: [&str; 2] = ["listeners", "engines"];

fn page(name: &str) -> String {
    let path = format!("{}/../docs/{name}.md", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(&path).expect(&path)
}

/// Returns the first group of each match.
fn captures(pattern: &str, text: &str) -> Names {
    Regex::new(pattern).expect("a pattern").captures_iter(text).map(|found| found[1].to_owned()).collect()
}

/// Returns the first cell of each table row, together with the first heading of its table.
fn first_cells(page: &str) -> Vec<(&str, &str)> {
    let tables = page.split("\n\n").filter(|block| block.starts_with('|'));
    let cells = tables.map(|table| Vec::from_iter(table.lines().filter_map(|row| row.split('|').nth(1))));
    cells.flat_map(|cells| Vec::from_iter(cells[2..].iter().map(|cell| (cells[0].trim(), *cell)))).collect()
}

fn offline() -> Cli {
    Cli { env: Vec::new(), stdin: Vec::new() }
}

/// Collects the long flags of `command` and of its subcommands, by command.
fn collect_commands(command: &str, commands: &mut BTreeMap<String, Names>) {
    let help = offline().ok(format!("{command} -h").trim());
    commands.insert(command.to_owned(), captures(r"(?m)^ +(?:-\w, )?(--[a-z-]+)", &help));
    let lists = Vec::from_iter(captures(r"[Cc]ommands:\n((?:  .*\n)+)", &help)).concat();
    for name in captures(r"(?m)^  (\S+)", &lists).iter().filter(|name| *name != "help") {
        collect_commands(format!("{command} {name}").trim(), commands);
    }
}

#[test]
fn the_command_reference_matches_the_help() {
    let mut actual = BTreeMap::new();
    collect_commands("", &mut actual);
    let mut documented = Names::from([String::new()]);
    let page = page("reference/cli");
    for (_, cell) in first_cells(&page).iter().filter(|(table, _)| *table == "Command") {
        // `jobs show/add` stands for `jobs`, `jobs show` and `jobs add`.
        for usage in captures("`(.+?)`", cell) {
            let (command, actions) = usage.split_once(' ').unwrap_or((&usage, ""));
            documented.insert(command.to_owned());
            documented.extend(actions.split_terminator('/').map(|action| format!("{command} {action}")));
        }
    }
    assert_eq!(documented, Names::from_iter(actual.keys().cloned()), "cli.md and `--help`");
    let known: Names = actual.into_values().flatten().collect();
    assert_eq!(&captures("(--[a-z][a-z-]*)", &page) - &known, Names::new(), "flags that do not exist");
}

#[test]
fn completions_cover_subcommands_and_flags() {
    for shell in ["bash", "ZSH", "fish"] {
        let script = offline().ok(&format!("completions {shell}"));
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
    if error.contains("invalid type: map, expected a sequence") {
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
    let (mut section, mut keys) = (String::new(), Names::new());
    for line in check("", &[], &[]).expect("the defaults").lines() {
        match line.split_once(" = ") {
            Some((key, value)) if !value.starts_with('[') => drop(keys.insert(format!("{section}{key}"))),
            None if line.starts_with('[') => section = format!("{}.", line.trim_matches(['[', ']'])),
            _ => {}
        }
    }
    keys
}

#[test]
fn the_configuration_reference_matches_the_accepted_keys() {
    let (mut actual, plain) = (Names::new(), scalar_keys());
    let error = check("zzz = 1", &[], &[]).expect_err("an unknown key");
    for key in captures(r"`(\w+)`", &error).iter().filter(|key| *key != "zzz") {
        collect_keys(key, &format!("{key} = @"), &plain, &mut actual);
    }
    let mut documented = Names::new();
    for (table, cell) in first_cells(&page("reference/configuration")) {
        let mut prefixes =
            Vec::from_iter(captures(r"\[([\w.]+)\]", table).into_iter().map(|name| name + "."));
        prefixes.extend((table == "Top-level key").then(String::new));
        for key in captures("`(.+?)`", cell) {
            documented.extend(prefixes.iter().map(|prefix| format!("{prefix}{key}")));
        }
    }
    assert_eq!(&actual - &documented, Names::new(), "keys that docs/reference/configuration.md lacks");
    assert_eq!(&documented - &actual, Names::new(), "keys that do not exist");
}

#[test]
fn each_protocol_page_names_the_keys_of_its_section() {
    let protocols = framegate_adaptor_api::protocols().expect("the registry");
    let names = protocols.iter().map(|plugin| plugin.name);
    for protocol in names.filter(|name| !harness::lines::EXAMPLES.contains(name)) {
        let (keys, _) = accepted_keys(&format!("protocols.{protocol} = @"));
        assert!(!keys.is_empty(), "{protocol} lists no keys");
        let missing = &keys - &captures(r"(\w+)", &page(&format!("protocols/{protocol}")));
        assert_eq!(missing, Names::new(), "keys that docs/protocols/{protocol}.md lacks");
    }
}
