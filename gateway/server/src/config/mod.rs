//! The configuration: file, then environment, then flags, each overriding the one before. One problem, one message.

mod blame;
mod check;
#[cfg(test)]
mod example;
mod identities;
mod layers;
mod listener;
mod problem;
mod secrets;
mod sections;
mod warnings;

pub(crate) use identities::{AuthSection, PermissionSection};
#[cfg(test)]
pub(crate) use identities::{SecretText, UserSection};
pub(crate) use layers::{Flags, Origins, load};
pub(crate) use listener::{ClientName, ListenerSection, TlsSection};
pub(crate) use problem::Problem;
pub(crate) use secrets::masked;
pub(crate) use sections::{Backend, Config, HttpSection, LogFormat, LogLevel, SyncMode};

impl Config {
    /// The effective configuration as TOML, secrets masked.
    ///
    /// # Errors
    /// A number above 2^63, which TOML cannot hold.
    pub(crate) fn to_toml(&self) -> Result<String, toml::ser::Error> {
        let protocols = self.protocols.iter().map(|(name, section)| (name.clone(), masked(name, section)));
        toml::to_string(&Self { protocols: protocols.collect(), ..self.clone() })
    }
}
