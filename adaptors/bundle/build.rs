//! Generates a `use` line for each enabled optional dependency, without which the linker would drop
//! the plugin. The manifest is therefore the only list of protocols.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=Cargo.toml");
    // `cargo package` rewrites the manifest in a different layout, so it needs a real parser.
    let manifest: toml::Table = fs::read_to_string("Cargo.toml")?.parse().map_err(io::Error::other)?;
    let mut code = String::new();
    for (name, dependency) in manifest["dependencies"].as_table().into_iter().flatten() {
        let Some(name) = name.strip_prefix("framegate-") else { continue };
        let name = name.replace('-', "_");
        let optional = dependency.get("optional").and_then(toml::Value::as_bool) == Some(true);
        if optional && env::var_os(format!("CARGO_FEATURE_{}", name.to_uppercase())).is_some() {
            let _ = writeln!(code, "use framegate_{name} as _;");
        }
    }
    let out = env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?;
    fs::write(PathBuf::from(out).join("protocols.rs"), code)
}
