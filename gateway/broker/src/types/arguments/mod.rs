//! Queue arguments: the table that all protocols and policies share, its parser, and the declared form.

mod declared;
mod parse;
mod table;

pub(crate) use self::declared::stream_arguments;
pub use self::declared::{ARGUMENTS_BYTES_MAX, DeclaredArguments};
pub use self::parse::{ArgumentError, DeclarationRules};
pub use self::table::{ArgumentKind, QueueArgument, QueueType, span_ms};
pub(crate) use self::table::{PolicyUse, names};
