//! Imports the files that the server reads at startup, as one document.
//!
//! A directory's files are read in the order of their names, without hidden files and subdirectories.
//! Clients, health probes and routes wait for the import. In a cluster, each server waits up to 5 minutes for
//! the shards to have owners, and abandons the import of unchanged files after 10 seconds.

use framegate_management::{Caller, Error};
use serde_json::{Map, Value};

use super::import::{Options, import};
use super::{SCHEMAS, TOKENS, own_sections, retries};

/// The member with which an entry of the merged document names its file and position.
pub(super) const ORIGIN: &str = "framegate_origin";
const SECTIONS: [&str; 12] = [
    "vhosts",
    "users",
    "permissions",
    "topic_permissions",
    "global_parameters",
    "parameters",
    "policies",
    "exchanges",
    "queues",
    "bindings",
    SCHEMAS,
    TOKENS,
];

/// Returns the names of all sections.
pub(super) fn sections() -> impl Iterator<Item = &'static str> {
    SECTIONS.into_iter().chain(own_sections())
}

pub(super) async fn import_files(caller: Caller, files: Vec<(String, Value)>) -> Result<(), Error> {
    import(&caller, None, &merge(files).map_err(Error::invalid)?, Options::default()).await.map(drop)
}

/// Concatenates the sections, so that files can refer to each other and none is applied if one is invalid.
fn merge(files: Vec<(String, Value)>) -> Result<Value, String> {
    let mut merged = Map::new();
    for (file, content) in files {
        let has_default_limit = retries::implies_default_limit(&content);
        let Value::Object(sections) = content else { return Err(format!("{file}: expected a JSON object")) };
        for (section, entries) in sections {
            let is_known = self::sections().any(|known| known == section);
            let mut entries = match entries {
                Value::Array(entries) => entries,
                other if is_known && !other.is_null() => {
                    return Err(format!("{file}: invalid {section}: expected an array"));
                }
                _ => continue,
            };
            for (index, entry) in entries.iter_mut().enumerate().filter(|_| is_known) {
                let origin = format!("{file}: {section}[{index}]");
                let members = entry.as_object_mut().ok_or_else(|| format!("{origin}: expected an object"))?;
                members.insert(ORIGIN.to_owned(), origin.into());
            }
            if has_default_limit && section == "queues" {
                retries::add_default_limit(&mut entries);
            }
            if let Value::Array(all) = merged.entry(section).or_insert_with(|| Value::Array(Vec::new())) {
                all.append(&mut entries);
            }
        }
    }
    Ok(merged.into())
}

/// Returns the file and the position of an entry that was read at startup.
pub(super) fn origin(entry: &Value) -> Option<&str> {
    entry.get(ORIGIN)?.as_str()
}
