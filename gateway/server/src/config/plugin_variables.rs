//! Decides whether a variable such as `FRAMEGATE_PROTOCOLS__GITHUB__SECRET=12345678` holds a number or a text.
//!
//! Only the plugin knows the types of its keys, and it checks a section as a whole. So this runs after all layers are merged, and
//! tries the combinations.

use std::collections::BTreeMap;

use toml::{Table, Value};

use super::layers::{Origins, set};
use super::normalize::{is_accepted_by_plugin, normalize};
use super::secrets::is_secret;

/// The most variables of one protocol that are tried in both forms.
const TRIED_MAX: usize = 10;

/// The variables of each protocol that TOML has read as a number, a boolean or a date, with their paths and their exact texts.
#[derive(Default)]
pub(super) struct PluginVariables(BTreeMap<String, Vec<(Vec<String>, String)>>);

impl PluginVariables {
    /// Notes a variable that `table` already holds at `path`.
    pub(super) fn add(&mut self, table: &Table, path: Vec<String>, text: String) {
        let [section, protocol, keys @ ..] = &path[..] else { return };
        let protocols = table.get(section).filter(|_| section == "protocols" && !keys.is_empty());
        let value =
            protocols.and_then(|protocols| path[1..].iter().try_fold(protocols, |value, key| value.get(key)));
        if value.is_some_and(|value| !matches!(value, Value::String(_) | Value::Array(_) | Value::Table(_))) {
            self.0.entry(protocol.clone()).or_default().push((path, text));
        }
    }

    /// Replaces the values that a plugin accepts only as strings with their texts.
    pub(super) fn resolve(self, table: &mut Table, origins: &Origins) {
        for (protocol, variables) in self.0 {
            let (secrets, others): (Vec<_>, Vec<_>) =
                variables.into_iter().partition(|(path, _)| is_secret(&path.join(".")));
            if is_accepted(table.clone(), &protocol, origins) {
                continue;
            }
            // This also stands if no combination is accepted, so that the error names the real mistake.
            for (path, text) in secrets {
                set(table, &path, text.into());
            }
            let others = &others[..others.len().min(TRIED_MAX)];
            let with_texts = |selection: u32| {
                let mut candidate = table.clone();
                for (_, (path, text)) in
                    others.iter().enumerate().filter(|(bit, _)| selection & (1 << *bit) != 0)
                {
                    set(&mut candidate, path, Value::String(text.clone()));
                }
                candidate
            };
            let mut candidates = (0..1_u32 << others.len()).map(with_texts);
            if let Some(accepted) =
                candidates.find(|candidate| is_accepted(candidate.clone(), &protocol, origins))
            {
                *table = accepted;
            }
        }
    }
}

fn is_accepted(mut table: Table, protocol: &str, origins: &Origins) -> bool {
    normalize(&mut table, origins).is_ok()
        && table
            .get("protocols")
            .and_then(|all| all.get(protocol))
            .is_some_and(|section| is_accepted_by_plugin(protocol, section))
}
