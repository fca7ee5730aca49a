//! Warnings about settings that are accepted but are probably mistaken.

use framegate_adaptor_api::Warnings;

use super::sections::Config;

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
    warnings.as_slice().to_vec()
}
