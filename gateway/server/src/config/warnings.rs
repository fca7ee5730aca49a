//! Warnings about settings that are accepted but are probably mistaken.

use framegate_adaptor_api::Warnings;

use super::sections::Config;

/// Returns the warnings about permissions that are written as topic patterns.
pub(super) fn misleading_patterns(config: &Config) -> Vec<String> {
    let auth = &config.auth;
    let mut warnings = Warnings::default();
    let users = auth.users.iter().map(|user| (&user.name, &user.permissions, &user.topic_permissions));
    let tokens = auth.tokens.iter().map(|token| (&token.name, &token.permissions, &token.topic_permissions));
    for (name, permissions, topic_permissions) in users.chain(tokens) {
        for entry in permissions {
            warnings.check_permissions(name, &[&entry.configure, &entry.write, &entry.read]);
        }
        for entry in topic_permissions {
            warnings.check_permissions(name, &[&entry.write, &entry.read]);
        }
    }
    warnings.as_slice().to_vec()
}
