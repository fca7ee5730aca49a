//! Generates the reference pages for the command line, the configuration, metrics and limits.
//!
//! A page has a written introduction, then [`MARKER`], then the generated part. The tests fail when that part
//! is stale. With `SCHEMAS_WRITE=1`, they write it instead.

mod cli;
mod collectors;
mod configuration;
mod limits;
mod metrics;
mod units;

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

use regex_lite::Regex;

use crate::generated::assert_is_current;
use crate::links::anchor;
use crate::workspace::root;

const MARKER: &str = "<!-- tests/tidy/reference generates the rest of this page. To update it, run: \
                      SCHEMAS_WRITE=1 cargo test --workspace --test tidy reference -->\n";

/// Compares the generated part of the reference page `name` with `text`.
fn assert_page_is_current(name: &str, text: &str) {
    let path = format!("docs/reference/{name}.md");
    let page = read(&path);
    let (introduction, _) = page.split_once(MARKER).unwrap_or_else(|| panic!("{path} lacks {MARKER}"));
    assert_is_current(&path, &format!("{introduction}{MARKER}{text}"));
}

/// Returns `text` after a section with a link to each of its sections.
fn with_contents(title: &str, text: &str) -> String {
    let headings = text.lines().filter_map(|line| line.strip_prefix("## "));
    let links: String = headings.map(|heading| format!("- [{heading}](#{})\n", anchor(heading))).collect();
    format!("\n## {title}\n\n{links}{text}")
}

/// Returns the head of a table, after an empty line.
fn table(columns: &[&str]) -> String {
    format!("\n{}{}|\n", row(columns), "|---".repeat(columns.len()))
}

fn row(cells: &[&str]) -> String {
    let cells = Vec::from_iter(cells.iter().map(|cell| cell.replace('|', r"\|")));
    format!("| {} |\n", cells.join(" | "))
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect(pattern)
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).expect(path)
}

/// Runs the server's binary without environment variables, and returns its standard output.
fn framegate(arguments: &[&str]) -> String {
    let mut command = Command::new(harness::gateway::binary());
    // Usage lines show the name under which the binary was started.
    let output = command.arg0("framegate").args(arguments).env_clear().output().expect("the binary runs");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}
