//! Collects the scopes of a token from its claims, the aliases and the defaults.

use framegate_management::internal::{SCOPES_MAX, Scopes};

use super::claims::Claims;
use crate::config::JwtSection;

pub(super) fn collect(claims: &Claims, section: &JwtSection) -> Result<Scopes, String> {
    let mut scopes = Scopes::default();
    let prefix = section.scope_prefix.as_str();
    let mut configured = vec![&section.default_scopes];
    for entry in claims.entries(&section.scope_claim) {
        match (section.scope_aliases.get(entry), entry.strip_prefix(prefix)) {
            (Some(alias), _) if configured.contains(&alias) => {}
            (Some(alias), _) => configured.push(alias),
            (None, Some(text)) => match add_issued(&mut scopes, text, claims, section) {
                Err(problem) if !prefix.is_empty() || Scopes::looks_like_scope(text) => {
                    scopes.ignore(entry, problem);
                }
                _ => {}
            },
            (None, None) if Scopes::is_native(entry) => {
                scopes.ignore(entry, "it lacks auth.jwt.scope_prefix");
            }
            (None, None) => {}
        }
    }
    for text in configured.into_iter().flat_map(|list| Scopes::split(list, prefix)) {
        if let Err(problem) = scopes.add_template(text, &|name| claims.text(name)) {
            scopes.ignore(text, problem);
        }
    }
    match scopes.count() {
        0..=SCOPES_MAX => Ok(scopes),
        _ => Err(format!("it has more than {SCOPES_MAX} scopes")),
    }
}

/// Adds a scope of the token. Braces in framegate's syntax are literal here, because the issuer knows the claims.
fn add_issued(
    scopes: &mut Scopes,
    text: &str,
    claims: &Claims,
    section: &JwtSection,
) -> Result<(), &'static str> {
    if !Scopes::is_rabbitmq(text) {
        scopes.add(text)
    } else if section.accepts_rabbitmq_scopes() {
        scopes.add_template(text, &|name| claims.text(name))
    } else {
        Err("RabbitMQ's syntax needs auth.jwt.rabbitmq_scopes = true")
    }
}
