//! Finds and checks the claims of a token whose signature is valid.

use framegate_adaptor_api::session::{LoginError, TokenFault};
use framegate_broker::Name;
use framegate_management::identity::JWT_USER_PREFIX;
use serde_json::{Map, Value};

use super::token::malformed;
use crate::config::JwtSection;

/// The length of a token's value in a message.
const SHOWN_CHARS_MAX: usize = 120;
/// Entra ID's placeholder in the issuer of an application with several tenants.
const TENANT: &str = "{tenantid}";

pub(super) struct Claims(pub(super) Map<String, Value>);

/// Formats a value of a token for a message: as JSON, in ASCII and shortened.
pub(super) fn shown(value: &Value) -> String {
    let printable = |c: char| if matches!(c, ' '..='~') { c } else { '?' };
    value.to_string().chars().take(SHOWN_CHARS_MAX).map(printable).collect()
}

impl Claims {
    /// Returns the error for required claims `names` of which none has an `expected` value.
    fn missing(&self, names: &[String], expected: &str) -> LoginError {
        let detail = match names.iter().find_map(|name| Some((name, *self.find(name).first()?))) {
            Some((name, value)) => format!("the claim {name} must be {expected}, but is {}", shown(value)),
            None => format!("the claim {} is missing", names.join(" or ")),
        };
        LoginError::Token(TokenFault::MissingClaim, detail)
    }

    /// Checks the issuer and the audience.
    pub(super) fn check_recipient(&self, section: &JwtSection) -> Result<(), LoginError> {
        let tenant = self.0.get("tid").and_then(Value::as_str).unwrap_or(TENANT);
        self.require(&["iss".to_owned()], TokenFault::WrongIssuer, "issuer", &|issuer| {
            section.issuer.iter().any(|accepted| accepted.replace(TENANT, tenant) == issuer)
        })?;
        self.require(&section.audience_claim, TokenFault::WrongAudience, "audience", &|audience| {
            section.audience.iter().any(|accepted| accepted == audience)
        })
    }

    /// Checks `exp` and `nbf`. Returns the expiry in ms since the Unix epoch.
    pub(super) fn check_times(&self, section: &JwtSection, now_ms: u64) -> Result<u64, LoginError> {
        // The expiry has no leeway, because the connection would be closed at once.
        let expires_at_s = self
            .0
            .get("exp")
            .and_then(Value::as_f64)
            .ok_or_else(|| self.missing(&["exp".to_owned()], "a number"))?;
        let expires_at_ms = (expires_at_s * 1000.0) as u64;
        if expires_at_ms <= now_ms {
            return Err(LoginError::Token(TokenFault::Expired, "the token has expired".to_owned()));
        }
        if let Some(start) = self.0.get("nbf").filter(|start| !start.is_null()) {
            let start_s = start.as_f64().ok_or_else(|| malformed("its claim nbf is not a number"))? as u64;
            let wait_s = start_s.saturating_sub(now_ms / 1000);
            if wait_s > section.leeway_ms.div_ceil(1000) {
                let detail = format!("the token is not valid yet; its nbf is {wait_s} s in the future");
                return Err(LoginError::Token(TokenFault::NotYetValid, detail));
            }
        }
        Ok(expires_at_ms)
    }

    /// Returns `iat` in ms since the Unix epoch. A token without one counts as older than any other.
    pub(super) fn issued_at_ms(&self) -> u64 {
        self.0.get("iat").and_then(Value::as_f64).map_or(0, |at_s| (at_s * 1000.0) as u64)
    }

    /// Checks that one of the claims `names` has an accepted value for the setting `key`.
    fn require(
        &self,
        names: &[String],
        fault: TokenFault,
        key: &str,
        is_accepted: &dyn Fn(&str) -> bool,
    ) -> Result<(), LoginError> {
        let values: Vec<&Value> = names.iter().flat_map(|name| self.find(name)).collect();
        let Some(first) = values.first() else { return Err(self.missing(names, "a string")) };
        if values.iter().flat_map(|value| items(value)).filter_map(Value::as_str).any(is_accepted) {
            return Ok(());
        }
        Err(LoginError::Token(fault, format!("its {key} is not auth.jwt.{key}, but {}", shown(first))))
    }

    /// Returns the user's name, from the first of the claims `names` that the token has.
    pub(super) fn user(&self, names: &[String]) -> Result<Name, LoginError> {
        let user = self.first_text(names).map(|user| Name::declared(&format!("{JWT_USER_PREFIX}{user}")));
        user.and_then(Result::ok).ok_or_else(|| self.missing(names, "a string that is a valid user name"))
    }

    pub(super) fn first(&self, names: &[String]) -> Option<&Value> {
        names.iter().find_map(|name| self.find(name).first().copied())
    }

    pub(super) fn first_text(&self, names: &[String]) -> Option<&str> {
        names.iter().find_map(|name| self.text(name))
    }

    /// Returns a claim that is a single string, other than the empty one.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        match self.find(name)[..] {
            [Value::String(text)] if !text.is_empty() => Some(text),
            _ => None,
        }
    }

    /// Returns the entries of claims that are space-separated strings or arrays of strings.
    pub(super) fn entries(&self, names: &[String]) -> Vec<&str> {
        let mut entries = Vec::new();
        for value in names.iter().flat_map(|name| self.find(name)) {
            match value {
                Value::String(text) => entries.extend(text.split_ascii_whitespace()),
                other => entries.extend(items(other).iter().filter_map(Value::as_str)),
            }
        }
        entries
    }

    fn find(&self, path: &str) -> Vec<&Value> {
        let mut found = Vec::new();
        collect(&self.0, path, &mut found);
        found
    }
}

/// Follows a path through objects and arrays of objects. A member's name may itself contain dots, as a URL
/// does, so each dot is tried as the separator unless the whole path is a name.
fn collect<'a>(object: &'a Map<String, Value>, path: &str, found: &mut Vec<&'a Value>) {
    if let Some(value) = object.get(path) {
        return found.extend(Some(value).filter(|value| !value.is_null()));
    }
    for (at, _) in path.match_indices('.') {
        let name = &path[..at];
        let rest = &path[at + 1..];
        for child in object.get(name).into_iter().flat_map(items).filter_map(Value::as_object) {
            collect(child, rest, found);
        }
    }
}

/// Returns the elements of an array, or any other value by itself.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}
