//! Warnings about settings that are accepted but are probably mistaken.

use std::path::Path;

use framegate_adaptor_api::Warnings;
use framegate_broker::routes::Endpoint;
use jsonwebtoken::DecodingKey;
use toml::{Table, Value};

use super::secrets::{MASK, is_secret, secret_file_warning};
use super::sections::Config;
use super::text::read_text;

/// The variables that commands read and that are not configuration keys.
const COMMAND_VARIABLES: [&str; 7] = ["CONFIG", "DEFAULTS", "URL", "TOKEN", "USER", "PASSWORD", "VHOST"];
const TAGS: [&str; 5] = ["administrator", "monitoring", "policymaker", "management", "revoker"];

/// Warns about an ignored variable whose name is close to a known one. Other names stay silent, because
/// container platforms set variables such as `FRAMEGATE_SERVICE_HOST`.
pub(super) fn ignored_variable(name: &str, config: &Config) -> Option<String> {
    let mut known = COMMAND_VARIABLES.map(|key| format!("FRAMEGATE_{key}")).to_vec();
    variable_names("FRAMEGATE_", &Table::try_from(config).ok()?, &mut known);
    if known.iter().any(|candidate| candidate == name) {
        return None;
    }
    let letters = |name: &str| name.replace('_', "").to_ascii_uppercase();
    let distance = |candidate: &&String| strsim::osa_distance(&letters(candidate), &letters(name));
    if let Some(closest) = known.iter().min_by_key(distance).filter(|closest| distance(closest) <= 1) {
        return Some(format!("environment variable {name:?} is ignored; did you mean {closest}?"));
    }
    // The keys of these sections depend on the linked protocols.
    let sections = ["FRAMEGATE_LISTENERS_", "FRAMEGATE_PROTOCOLS_"];
    sections
        .iter()
        .any(|prefix| name.starts_with(prefix))
        .then(|| format!("environment variable {name:?} is ignored; separate sections with two underscores"))
}

fn variable_names(prefix: &str, table: &Table, names: &mut Vec<String>) {
    for (key, value) in table {
        let name = format!("{prefix}{}", key.to_ascii_uppercase().replace('-', "_"));
        match value.as_table() {
            Some(section) => variable_names(&format!("{name}__"), section, names),
            None => names.push(name),
        }
    }
}

/// Returns the warnings about the files that hold a secret on their first line.
pub(super) fn secret_files(config: &Config) -> Vec<String> {
    check_strings("", &Table::try_from(config).unwrap_or_default(), |key, file| {
        let name = key.strip_suffix("_file")?;
        if is_secret(name) && !name.ends_with(".pem") { secret_file_warning(Path::new(file)) } else { None }
    })
}

/// Warns of each `${NAME}`, `$NAME` and `~` that only a shell would expand, and of the mask that stands for a secret in
/// the output of `--check`. A value may be a secret, so none is quoted.
pub(super) fn unexpanded_values(settings: &Table) -> Vec<String> {
    check_strings("", settings, |key, text| {
        if text == MASK {
            return Some(format!(
                "{MASK} is how --check hides a secret, but is used as written; write the secret itself"
            ));
        }
        let is_path = key.ends_with("_dir") || key.ends_with("_file") || key.ends_with(".path");
        let start = text.split_once('/').filter(|_| is_path).map_or(text, |(start, _)| start);
        let is_name = |name: &str| {
            !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
        };
        let has_braces = text.split_once("${").is_some_and(|(_, rest)| rest.contains('}'));
        if has_braces || start.strip_prefix('$').is_some_and(is_name) {
            let advice =
                "write the value itself, or use a FRAMEGATE_ variable or a key such as password_file";
            return Some(format!("variables are not expanded, so the text is used as written; {advice}"));
        }
        (is_path && start == "~")
            .then(|| "~ is not expanded to the home directory; write an absolute path".to_owned())
    })
}

/// Returns a warning for a key and its string value.
type StringCheck = fn(&str, &str) -> Option<String>;

fn check_strings(prefix: &str, table: &Table, check: StringCheck) -> Vec<String> {
    table.iter().flat_map(|(name, value)| check_value(&format!("{prefix}{name}"), value, check)).collect()
}

fn check_value(key: &str, value: &Value, check: StringCheck) -> Vec<String> {
    match value {
        Value::Table(table) => check_strings(&format!("{key}."), table, check),
        Value::Array(items) => {
            let items = items.iter().enumerate();
            items.flat_map(|(index, item)| check_value(&format!("{key}[{index}]"), item, check)).collect()
        }
        Value::String(text) => Vec::from_iter(check(key, text).map(|warning| format!("{key}: {warning}"))),
        _ => Vec::new(),
    }
}

/// Warns of each section that is not written as a table, such as `storage = []`.
pub(super) fn malformed_sections(settings: &Table, config: &Config) -> Vec<String> {
    let mut keys = Vec::new();
    let effective = Table::try_from(config).unwrap_or_default();
    for (name, written) in settings {
        find_array_sections(name, written, effective.get(name), &mut keys);
    }
    // A protocol's section stays as it was written, and the protocol decides whether to accept it.
    let protocols = config.protocols.iter().filter(|(_, section)| !section.is_object());
    keys.extend(protocols.map(|(name, _)| format!("protocols.{name}")));
    let warning = |key: &String| format!("{key} should be a table; write {key} = {{ KEY = VALUE }}");
    keys.iter().map(warning).collect()
}

/// Collects the keys at which an array was written and a table was read.
fn find_array_sections(key: &str, written: &Value, effective: Option<&Value>, keys: &mut Vec<String>) {
    match (written, effective) {
        (Value::Array(_), Some(Value::Table(_))) => keys.push(key.to_owned()),
        (Value::Array(items), Some(effective)) => {
            for (index, item) in items.iter().enumerate() {
                find_array_sections(&format!("{key}[{index}]"), item, effective.get(index), keys);
            }
        }
        (Value::Table(table), Some(effective)) => {
            for (name, value) in table {
                find_array_sections(&format!("{key}.{name}"), value, effective.get(name), keys);
            }
        }
        _ => {}
    }
}

/// Returns the warnings about permissions and topic patterns that match other names than they seem to.
pub(super) fn misleading_patterns(config: &Config) -> Vec<String> {
    let auth = &config.auth;
    let mut warnings = Warnings::default();
    let users = auth.users.iter().map(|user| (&user.name, &user.permissions, &user.topic_permissions));
    let tokens = auth.tokens.iter().map(|token| (&token.name, &token.permissions, &token.topic_permissions));
    for (name, permissions, topic_permissions) in users.chain(tokens) {
        for entry in permissions {
            warnings.check_permissions(name, &[&entry.configure, &entry.write, &entry.read], false);
        }
        for entry in topic_permissions {
            warnings.check_permissions(name, &[&entry.write, &entry.read], false);
        }
    }
    let own_rules = auth.users.iter().filter_map(|user| user.topic_rules.as_ref()).flatten();
    for rule in own_rules.chain(&auth.topic_rules) {
        warnings.check_topic_rule(rule);
    }
    for entry in &auth.anonymous_read {
        warnings.check_topic(entry.split('@').next().unwrap_or_default());
    }
    for endpoint in config.routes.iter().flat_map(|route| [&route.from, &route.to]) {
        if let Endpoint::Topic(pattern) = endpoint {
            warnings.check_pattern(pattern);
        }
    }
    warnings.as_slice().to_vec()
}

/// Returns a warning for each unknown tag of a user or token.
pub(super) fn unknown_tags(config: &Config) -> impl Iterator<Item = String> {
    let users = config.auth.users.iter().map(|user| (&user.name, &user.tags));
    let tokens = config.auth.tokens.iter().map(|token| (&token.name, &token.tags));
    users.chain(tokens).flat_map(|(name, tags)| {
        tags.iter().filter(|tag| !TAGS.contains(&tag.as_str())).map(move |tag| {
            format!("tag {tag:?} of {name:?} grants nothing; the known tags are {}", TAGS.join(", "))
        })
    })
}

/// Returns a warning for each JWT public key whose elliptic curve is not that of its algorithm.
pub(super) fn wrong_jwt_curves(config: &Config) -> impl Iterator<Item = String> {
    let keys = config.auth.jwt.iter().flat_map(|jwt| jwt.keys.iter().enumerate());
    keys.filter_map(|(index, key)| {
        let algorithm = key.algorithm.to_ascii_uppercase();
        // The sizes of a compressed and an uncompressed point.
        let point_bytes: [usize; 2] = match algorithm.as_str() {
            "ES256" => [33, 65],
            "ES384" => [49, 97],
            _ => return None,
        };
        // A pipe can be read only once.
        let file = key.public_key_file.as_ref().filter(|file| file.is_file())?;
        let public_key = DecodingKey::from_ec_pem(read_text(file).ok()?.as_bytes()).ok()?;
        let point = public_key.as_bytes();
        (!point_bytes.contains(&point.len())).then(|| {
            format!(
                "auth.jwt.keys[{index}]: {file:?} has the wrong curve for {algorithm}, so it verifies no \
                 token; use ES256 with a P-256 key, or ES384 with a P-384 key"
            )
        })
    })
}

/// Returns a warning for each JWT secret that is shorter than its hash (RFC 7518, section 3.2).
pub(super) fn short_jwt_secrets(config: &Config) -> impl Iterator<Item = String> {
    let keys = config.auth.jwt.iter().flat_map(|jwt| jwt.keys.iter().enumerate());
    keys.filter_map(|(index, key)| {
        let algorithm = key.algorithm.to_ascii_uppercase();
        let hash_bytes = match algorithm.as_str() {
            "HS384" => 48,
            "HS512" => 64,
            _ => return None,
        };
        let bytes = match &key.secret_file {
            // A pipe can be read only once.
            Some(file) => file.is_file().then(|| read_text(file))?.ok()?.lines().next()?.len(),
            None => key.secret.0.len(),
        };
        (bytes < hash_bytes).then(|| {
            format!(
                "auth.jwt.keys[{index}]: a secret for {algorithm} should have at least {hash_bytes} bytes"
            )
        })
    })
}
