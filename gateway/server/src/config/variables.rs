//! Refuses an environment variable that sets no key, but was evidently meant to.
//!
//! Other names are left alone, because container platforms, client commands and applications use the same prefix.

use toml::Table;

use super::error::ConfigError;
use super::layers::ENV_PREFIX;
use super::sections::Config;

/// The variables that name a configuration file.
const FILE_VARIABLES: [&str; 2] = ["CONFIG", "DEFAULTS"];
const CLIENT_VARIABLES: [&str; 5] = ["URL", "TOKEN", "USER", "PASSWORD", "VHOST"];
/// The sections with keys that a configuration shows only once they are set.
const OPEN_SECTIONS: [&str; 8] =
    ["AUTH", "CLUSTER", "DEFINITIONS", "ENGINES", "LISTENERS", "PROTOCOLS", "STORAGE", "TRACING"];

/// Returns whether Kubernetes or a Docker link sets this variable for a service whose name starts with `framegate`.
pub(super) fn is_service_link(name: &str) -> bool {
    let Some(name) = name.strip_prefix(ENV_PREFIX) else { return false };
    // A link repeats each variable of the other container after `ENV_`, including its configuration.
    if name.starts_with("ENV_") || name.contains("_ENV_FRAMEGATE_") {
        return true;
    }
    !name.contains("__") && (name.ends_with("SERVICE_HOST") || name.split('_').any(|word| word == "PORT"))
}

/// Checks the variables that have the prefix, but have set nothing in `config`.
pub(super) fn check_unused(names: &[String], config: &Config) -> Result<(), ConfigError> {
    let mut known = FILE_VARIABLES.map(str::to_owned).to_vec();
    collect_names("", &Table::try_from(config).unwrap_or_default(), &mut known);
    for name in names {
        if let Some(advice) = name.strip_prefix(ENV_PREFIX).and_then(|name| advice(name, &known)) {
            return Err(ConfigError::Variable { name: name.clone(), advice });
        }
    }
    Ok(())
}

/// Returns the right form of a misspelt name. Names have no prefix here.
fn advice(name: &str, known: &[String]) -> Option<String> {
    if FILE_VARIABLES.contains(&name) || CLIENT_VARIABLES.contains(&name) {
        return None;
    }
    let letters = |name: &str| name.replace('_', "").to_ascii_uppercase();
    let distance = |candidate: &&String| strsim::osa_distance(&letters(candidate), &letters(name));
    let misspelt = known.iter().min_by_key(distance).filter(|closest| distance(closest) <= 1);
    // Outside `[auth]`, a key of one word, such as `level`, may well be an application's variable.
    let is_key = |(section, key): (&str, &str)| key == name && (section == "AUTH" || key.contains('_'));
    let lacks_section = || known.iter().find(|candidate| candidate.split_once("__").is_some_and(is_key));
    if let Some(meant) = misspelt.or_else(lacks_section) {
        return Some(format!("did you mean {ENV_PREFIX}{meant}?"));
    }
    let (section, _) = name.split_once('_').filter(|(section, _)| OPEN_SECTIONS.contains(section))?;
    Some(format!("write two underscores after each section, as in {ENV_PREFIX}{section}__KEY"))
}

fn collect_names(prefix: &str, table: &Table, names: &mut Vec<String>) {
    for (key, value) in table {
        let name = format!("{prefix}{}", key.to_ascii_uppercase().replace('-', "_"));
        match value.as_table() {
            Some(section) => collect_names(&format!("{name}__"), section, names),
            None => names.push(name),
        }
    }
}
