//! Checks what the served manual depends on: the console's links to it, and its files in the container build.

use std::fs;

use regex_lite::Regex;

use crate::links::resolves;
use crate::workspace::{files, root};

#[test]
fn the_console_links_to_existing_pages_and_headings() {
    let link = Regex::new(r#""(docs/[^"]+\.md[^"]*)""#).expect("regex");
    let mut checked = 0;
    let mut broken = Vec::new();
    for path in files(&[".ts", ".tsx"]).iter().filter(|path| path.starts_with(root().join("web/console"))) {
        for found in link.captures_iter(&fs::read_to_string(path).expect("source")) {
            checked += 1;
            if !resolves(&root().join("README.md"), &found[1]) {
                broken.push(format!("{}: {}", path.display(), &found[1]));
            }
        }
    }
    assert!(checked > 0 && broken.is_empty(), "broken links: {broken:#?}");
}

/// The build treats a missing file as source code, so the image would lack it without any error.
#[test]
fn the_container_build_copies_the_files_of_the_manual() {
    let dockerfile = fs::read_to_string(root().join("deploy/Dockerfile")).expect("the Dockerfile");
    let (before_build, _) = dockerfile.split_once("RUN cargo build").expect("the build step");
    let copies = before_build.lines().filter_map(|line| line.strip_prefix("COPY "));
    let copied: Vec<&str> = copies.flat_map(|paths| paths.split(' ')).collect();
    for entry in fs::read_dir(root().join("web/manual")).expect("web/manual").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        assert!(copied.contains(&name.as_str()), "deploy/Dockerfile must copy {name} before it builds");
    }
}
