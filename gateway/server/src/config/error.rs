//! Configuration errors. Each is one line with the origin, the key, the value and what was expected.

use std::fmt;
use std::path::PathBuf;

/// Where a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    File(PathBuf),
    Env(String),
    Flag(&'static str),
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Env(name) => write!(f, "environment {name}"),
            Self::Flag(name) => write!(f, "flag {name}"),
            Self::Default => f.write_str("default configuration"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum ConfigError {
    #[error("{}: cannot be read: {detail}", path.display())]
    Unreadable { path: PathBuf, detail: String },
    /// The file is not valid TOML. Lines and columns start at 1.
    #[error("{}:{line}:{column}: {detail}", path.display())]
    Syntax { path: PathBuf, line: usize, column: usize, detail: String },
    /// A variable that resembles a key. Its value is not shown, because it may be a secret.
    #[error("environment {name}: unknown variable; {advice}")]
    Variable { name: String, advice: String },
    /// An unknown key or an invalid value.
    #[error("{origin}: {key} = {value}: {detail}")]
    Value {
        origin: Origin,
        /// The dotted path of the key.
        key: String,
        /// The value, with secrets masked.
        value: String,
        detail: String,
    },
}
