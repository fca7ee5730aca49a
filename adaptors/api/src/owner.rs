//! The owner of a stored object, such as a webhook or an agent.
//!
//! An object of a user or token works with the current permissions of that name. The subject of a JWT is in no
//! directory, so its object stores the token's permissions as a grant. The grant ends when the token would be refused.
//!
//! A later account with the name of a deleted one *inherits* its objects. It can manage them, but they stay disabled
//! until it enables them, because their receivers may belong to the former owner.

use framegate_broker::Principal;
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::HttpContext;
use crate::time::now_ms;

/// The format of a stored grant, which includes the serialized form of [`Principal`].
const GRANT_VERSION: u32 = 1;

/// The login that created a stored object. A record includes it with `#[serde(flatten)]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    #[serde(alias = "owner")]
    user: String,
    /// Stored since 0.1.2.
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<u64>,
    /// Stored since 0.1.3. Earlier releases ignore it.
    #[serde(default, deserialize_with = "Grant::read", skip_serializing_if = "Option::is_none")]
    grant: Option<Box<Grant>>,
    /// Tells an owner that is only a name from a stored one that is older than account ids.
    #[serde(skip)]
    is_any_account: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Grant {
    version: u32,
    /// The token's permissions, issue time and expiry.
    login: Principal,
    /// Identifies the key and the settings that accepted the token. It contains no secret.
    reference: String,
}

impl Grant {
    fn of(login: &Principal) -> Option<Box<Self>> {
        login.issued_at_ms()?;
        // Public topics are left out, because the configuration can withdraw them.
        Some(Box::new(Self {
            version: GRANT_VERSION,
            login: login.own_rights().clone(),
            reference: login.login_reference()?,
        }))
    }

    /// Ignores a grant of another format, so that its object is kept and waits for the owner's next login.
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<Self>>, D::Error> {
        let grant = serde_json::from_value::<Box<Self>>(Value::deserialize(deserializer)?).ok();
        Ok(grant.filter(|grant| grant.version == GRANT_VERSION))
    }

    fn is_valid(&self, context: &HttpContext) -> bool {
        self.login.expires_at_ms().is_none_or(|at_ms| now_ms() < at_ms)
            && context.authenticator.accepts_grant(&self.login, &self.reference, &context.vhost)
    }
}

impl PartialEq for Grant {
    fn eq(&self, other: &Self) -> bool {
        serde_json::to_vec(self).ok() == serde_json::to_vec(other).ok()
    }
}

impl Eq for Grant {}

impl Owner {
    /// Returns the owner of an object that `login` creates.
    #[must_use]
    pub fn new(login: &Principal) -> Self {
        Self { grant: Grant::of(login), ..Self::named(login.name(), Some(login.account())) }
    }

    /// Returns an owner without a grant. Without an account id, it stands for every user and token of the name.
    #[must_use]
    pub fn named(name: &str, account: Option<u64>) -> Self {
        Self { user: name.to_owned(), account, grant: None, is_any_account: account.is_none() }
    }

    /// Returns the name of the user or token.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.user
    }

    /// Returns the [account id](Principal::account), if it is known.
    #[must_use]
    pub fn account(&self) -> Option<u64> {
        self.account
    }

    /// Returns whether `login` is [this owner](Principal::is_owner).
    #[must_use]
    pub fn is(&self, login: &Principal) -> bool {
        login.is_owner(&self.user, self.account)
    }

    /// Returns whether `login` is this owner or an administrator.
    #[must_use]
    pub fn may_manage(&self, login: &Principal) -> bool {
        login.may_manage_owned(&self.user, self.account)
    }

    /// Returns when the grant of a JWT expires, in Unix milliseconds.
    #[must_use]
    pub fn grant_expires_at_ms(&self) -> Option<u64> {
        self.grant.as_ref()?.login.expires_at_ms()
    }

    /// Replaces the grant with that of `login`, if `login` is this owner.
    pub fn renew(&mut self, login: &Principal) {
        if self.is(login) {
            self.grant = Grant::of(login);
        }
    }

    /// Like [`renew`](Self::renew), and also lets an object run that `login` has inherited.
    pub fn enable(&mut self, login: &Principal) {
        if self.is_heir(login) {
            self.account = Some(login.account());
        }
        self.renew(login);
    }

    /// Returns whether the object waits for a later account of its owner's name to [enable](Self::enable) it.
    #[must_use]
    pub fn is_inherited(&self, context: &HttpContext) -> bool {
        let logins = context.authenticator.principals(&self.user, context.anonymous);
        logins.into_iter().flatten().any(|login| self.is_heir(&login))
    }

    fn is_heir(&self, login: &Principal) -> bool {
        self.is(login) && !self.is_any_account && login.reuses_name_of(self.account)
    }

    /// Returns the owner's logins that satisfy `is_allowed`. If there are none, suspend the object.
    ///
    /// Returns `None` if the authenticator cannot look up users, in which case owners are not restricted.
    #[must_use]
    pub fn logins(
        &self,
        context: &HttpContext,
        is_allowed: &dyn Fn(&Principal) -> bool,
    ) -> Option<Vec<Principal>> {
        if let Some(grant) = &self.grant
            && grant.is_valid(context)
            && is_allowed(&grant.login)
        {
            return Some(vec![grant.login.clone()]);
        }
        let mut logins = context.authenticator.principals(&self.user, context.anonymous)?;
        logins.retain(|login| self.is(login) && !self.is_heir(login) && is_allowed(login));
        Some(logins)
    }

    /// Returns whether the owner still has a [login](Self::logins) that satisfies `is_allowed`.
    #[must_use]
    pub fn is_authorized(&self, context: &HttpContext, is_allowed: &dyn Fn(&Principal) -> bool) -> bool {
        self.logins(context, is_allowed).is_none_or(|logins| !logins.is_empty())
    }

    /// Serializes the name as `owner` instead of `user`, for the records that have always called it so.
    pub fn serialize_as_owner<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("owner", &self.user)?;
        map.serialize_entry("account", &self.account)?;
        map.serialize_entry("grant", &self.grant)?;
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::{Access, Kind, Name};
    use serde_json::json;

    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Record {
        #[serde(flatten, serialize_with = "Owner::serialize_as_owner")]
        owner: Owner,
    }

    #[test]
    fn owners_of_earlier_releases_keep_their_member_names() {
        for (stored, account) in
            [(r#"{"owner": "ann"}"#, None), (r#"{"user": "ann", "account": 7}"#, Some(7))]
        {
            let record: Record = serde_json::from_str(stored).unwrap();
            assert_eq!(record.owner, Owner { is_any_account: false, ..Owner::named("ann", account) });
            assert_eq!(json!(record), json!({"owner": "ann", "account": account, "grant": null}));
            assert_eq!(json!(record.owner)["user"], "ann");
        }
    }

    #[test]
    fn grant_of_format_1_keeps_its_permissions_and_other_formats_are_ignored() {
        let read = |grant: &Value| {
            serde_json::from_value::<Record>(json!({"owner": "jwt:ann", "grant": grant})).unwrap().owner.grant
        };
        let mut stored: Value =
            serde_json::from_str(include_str!("../../../tests/compat/formats/grant.json")).unwrap();
        let login = read(&stored).unwrap().login;
        let vhost = Name::from_static("/");
        for (access, kind, name, is_allowed) in [
            (Access::Read, Kind::Topic, "rooms.a", true),
            (Access::Read, Kind::Topic, "other", false),
            (Access::Read, Kind::Queue, "rooms.a", false),
            (Access::Write, Kind::Topic, "rooms.a", false),
        ] {
            assert_eq!(login.check(access, kind, &Name::from_static(name), &vhost).is_ok(), is_allowed);
        }
        stored["version"] = json!(2);
        for other in [stored, json!({"version": 2}), Value::Null] {
            assert!(read(&other).is_none(), "{other}");
        }
    }

    #[test]
    fn stored_grant_keeps_the_times_of_its_token() {
        let stored = r#"{"owner": "jwt:ann", "account": 0, "grant": {"version": 1, "reference": "jwt a b", "login": {
            "name": "jwt:ann", "tags": [], "grants": [], "topic_grants": [],
            "terms": {"issued_at_ms": 1, "expires_at_ms": 2, "is_loopback_only": false}}}}"#;
        let login = serde_json::from_str::<Record>(stored).unwrap().owner.grant.unwrap().login;
        assert_eq!((login.issued_at_ms(), login.expires_at_ms()), (Some(1), Some(2)));
    }
}
