//! The steps that the model and the server both take.

use super::logins::{Account, Definition, Grant, Jwt, Login, Topics, Vhost};

/// Who revokes a JWT user, and with which `vhost` parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Revoker {
    Administrator,
    AdministratorIn(Vhost),
    /// A token with the tag `revoker` and permissions in every vhost, without the parameter.
    Moderator,
}

/// An account in the configuration file is changed by a reload, and a stored one through the admin API.
#[derive(Debug, Clone)]
pub(super) enum Step {
    Create(Account, Definition),
    /// Replaces the password or token with the one of this number.
    Rotate(Account, usize),
    SetGrant(Account, Vhost, Grant),
    SetAdministrator(Account, bool),
    Delete(Account),
    Sign(Vec<Jwt>),
    Revoke {
        user: usize,
        by: Revoker,
    },
    /// Reloads with these JWT signing keys.
    SetKeys(Vec<usize>),
    /// Reloads with these topics in `auth.anonymous_read`.
    SetPublicTopics(Topics),
    /// Reloads a file that removes every account, but has an unknown key.
    ReloadInvalidFile,
    Restart,
    Kill,
    /// Resumes or creates the stored MQTT session with this number, and disconnects.
    OpenSession(Login, usize),
    /// Creates MQTT sessions as `untrusted` until the server refuses one, and then one as `device`.
    FillSessions {
        untrusted: Login,
        device: Login,
    },
    /// Publishes short-lived messages over every protocol, which the backend fetches after their lifetime.
    PublishExpiring(Vec<Login>),
}

impl Step {
    pub(super) const KINDS: [&str; 15] = [
        "Create",
        "Rotate",
        "SetGrant",
        "SetAdministrator",
        "Delete",
        "Sign",
        "Revoke",
        "SetKeys",
        "SetPublicTopics",
        "ReloadInvalidFile",
        "Restart",
        "Kill",
        "OpenSession",
        "FillSessions",
        "PublishExpiring",
    ];

    /// Returns the name of the variant.
    pub(super) fn kind(&self) -> String {
        format!("{self:?}").chars().take_while(char::is_ascii_alphabetic).collect()
    }
}
