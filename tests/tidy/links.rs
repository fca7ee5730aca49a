//! Checks that the relative links of the manual lead to existing files and headings.

use std::fs;
use std::path::Path;

use regex_lite::Regex;

use crate::workspace::files;

/// Returns the lines of a Markdown file that are outside fenced code blocks.
fn prose(path: &Path) -> Vec<String> {
    let text = fs::read_to_string(path).expect("a document");
    let mut is_code = false;
    let lines = text.lines().filter(|line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    });
    lines.map(str::to_owned).collect()
}

/// Returns the anchor that GitHub derives from a heading.
pub(crate) fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
}

pub(crate) fn resolves(document: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { document.to_owned() } else { document.with_file_name(file) };
    target.exists()
        && (fragment.is_empty()
            || prose(&target).iter().any(|line| line.starts_with('#') && anchor(line) == fragment))
}

#[test]
fn relative_links_lead_to_existing_files_and_headings() {
    let link = Regex::new(r"\]\(([^):\s]+)\)").expect("regex");
    let mut checked = 0;
    let mut broken = Vec::new();
    for document in files(&[".md"]) {
        for found in link.captures_iter(&prose(&document).join("\n")) {
            checked += 1;
            if !resolves(&document, &found[1]) {
                broken.push(format!("{}: {}", document.display(), &found[1]));
            }
        }
    }
    assert!(checked > 0 && broken.is_empty(), "broken links: {broken:#?}");
}
