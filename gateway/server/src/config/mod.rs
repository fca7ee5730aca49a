//! Server configuration. Flags override the environment, which overrides the file.

#[cfg(test)]
mod deploy_tests;
mod deserialize;
mod error;
mod identities;
mod layers;
mod listener;
mod secrets;
mod sections;
mod validate;
mod warnings;

pub(crate) use error::ConfigError;
pub(crate) use identities::{AuthSection, PermissionSection, TopicPermissionSection};
#[cfg(test)]
pub(crate) use identities::{SecretText, UserSection};
pub(crate) use layers::{Flags, Origins, load};
pub(crate) use listener::{ClientName, ListenerSection, TlsSection};
pub(crate) use secrets::masked;
pub(crate) use sections::{Backend, Config, HttpSection, LogFormat, LogLevel, SyncMode};

impl Config {
    /// Formats the configuration as TOML with secrets masked. Fails for a number above `i64::MAX`.
    pub(crate) fn to_toml(&self) -> Result<String, toml::ser::Error> {
        let protocols = self.protocols.iter().map(|(name, section)| (name.clone(), masked(name, section)));
        toml::to_string(&Self { protocols: protocols.collect(), ..self.clone() })
    }
}
