//! Server configuration. Flags override the environment, which overrides the file and the defaults.

mod any_case;
mod backend;
mod client_options;
mod cluster;
#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod deploy_tests;
mod deserialize;
mod engines;
#[cfg(test)]
mod engines_tests;
mod error;
mod identities;
mod jetstream;
mod layers;
mod listener;
mod memory;
mod mistakes;
mod normalize;
mod one_or_many;
mod pem;
mod plugin_variables;
mod secrets;
mod sections;
mod traces;
mod units;
mod validate;
mod variables;
mod warnings;

pub(crate) use backend::Backend;
pub(crate) use engines::{EngineSection, StartOffset};
pub(crate) use error::ConfigError;
pub(crate) use identities::{
    AuthSection, JwtKeySection, JwtSection, LoginServiceSection, PermissionSection, TopicPermissionSection,
};
#[cfg(test)]
pub(crate) use identities::{SecretText, UserSection};
pub(crate) use layers::{Flags, Origins, load, load_text};
pub(crate) use listener::{ClientName, ListenerSection, ProxyProtocolSection, TlsSection, UdpSection};
pub(crate) use memory::log_budgets;
pub(crate) use pem::{read_certificates, read_key};
pub(crate) use secrets::{masked_section, read_secret, secret_file_warning, secret_warning};
pub(crate) use sections::{Config, HttpSection, LogFormat, LogLevel, SHARDS_MAX, SyncMode};
pub(crate) use traces::{CollectorTls, FileVariable, OtlpProtocol};
pub(crate) use units::Unit;
