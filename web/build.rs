//! Collects the manual that the server embeds. `manual/` has symbolic links to the files that may be part of it,
//! which also puts those files into the published crate.
//!
//! Only files that a page links to are embedded. The manual is public, and running an example can leave data and
//! secrets beside it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use flate2::Compression;
use flate2::write::GzEncoder;

const ROOT: &str = "manual";
const FIRST_PAGES: [&str; 2] = ["README.md", "docs/README.md"];
/// A link to a folder includes the files of these types that are directly in it.
const LISTED_EXTENSIONS: [&str; 9] = ["html", "js", "json", "mjs", "py", "rs", "toml", "yaml", "yml"];

/// File contents by their path in the repository.
type Files = BTreeMap<String, Vec<u8>>;

fn main() -> io::Result<()> {
    let files = collect()?;
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?);
    fs::write(out.join("contents.gz"), compress_contents(&files)?)?;
    fs::write(out.join("manual.rs"), generate_constants(&files))
}

fn is_page(path: &str) -> bool {
    path.ends_with(".md")
}

/// Reads the first pages, and everything under `ROOT` that their links lead to.
fn collect() -> io::Result<Files> {
    let mut files = Files::new();
    let mut pending = Vec::from(FIRST_PAGES.map(str::to_owned));
    while let Some(path) = pending.pop() {
        if files.contains_key(&path) {
            continue;
        }
        let source = Path::new(ROOT).join(&path);
        if source.is_dir() {
            pending.extend(list_folder(&path)?);
            continue;
        }
        println!("cargo::rerun-if-changed={}", source.display());
        let content = fs::read(&source)
            .map_err(|error| io::Error::other(format!("cannot read {}: {error}", source.display())))?;
        if is_page(&path) {
            let text = String::from_utf8_lossy(&content);
            let targets = link_targets(&text).filter_map(|target| resolve(&path, target));
            pending.extend(targets.filter(|target| Path::new(ROOT).join(target).exists()));
        }
        files.insert(path, content);
    }
    Ok(files)
}

fn list_folder(folder: &str) -> io::Result<Vec<String>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(Path::new(ROOT).join(folder))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
        if LISTED_EXTENSIONS.contains(&extension) && entry.path().is_file() {
            paths.push(format!("{folder}/{name}"));
        }
    }
    Ok(paths)
}

/// Returns the target of each inline link and image, without its anchor or title.
fn link_targets(page: &str) -> impl Iterator<Item = &str> {
    page.split("](")
        .skip(1)
        .filter_map(|rest| rest.split([')', '#', ' ']).next())
        .filter(|target| !target.is_empty() && !target.contains(':'))
}

/// Returns the path that a link on `page` leads to, unless that is the root or lies outside it.
fn resolve(page: &str, target: &str) -> Option<String> {
    let mut segments: Vec<&str> = page.split('/').collect();
    segments.pop();
    for segment in target.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()?),
            name => segments.push(name),
        }
    }
    (!segments.is_empty()).then(|| segments.join("/"))
}

/// Writes the path and the text of each page, each followed by a zero byte. Other files are listed with no text.
fn compress_contents(files: &Files) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    for (path, content) in files {
        let text = if is_page(path) { content.as_slice() } else { &[] };
        for field in [path.as_bytes(), text] {
            encoder.write_all(field)?;
            encoder.write_all(&[0])?;
        }
    }
    encoder.finish()
}

fn generate_constants(files: &Files) -> String {
    let mut hasher = DefaultHasher::new();
    files.hash(&mut hasher);
    let tag = format!("\"{:016x}\"", hasher.finish());
    let mut code = format!("const ENTITY_TAG: &str = {tag:?};\nconst FILES: &[(&str, &[u8])] = &[\n");
    for path in files.keys().filter(|path| !is_page(path)) {
        let source = format!("/{ROOT}/{path}");
        let _ =
            writeln!(code, "({path:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {source:?}))),");
    }
    code + "];\n"
}
