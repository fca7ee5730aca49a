//! Queue arguments: the table that all protocols and policies share, its parser, and the declared form.

mod declared;
mod parse;
mod table;

pub use self::declared::ARGUMENTS_BYTES_MAX;
pub(crate) use self::declared::{
    DEAD_LETTERS_TO_QUEUE, DECLARED, LIMITED_BY_DEFAULT, LIMITED_IF_DEAD_LETTERING, MARKS, NO_TOPIC_EVENTS,
    POLICY_EXEMPT, RETAINS_EXHAUSTED, is_reserved, stream_arguments,
};
pub use self::parse::{ArgumentError, DeclarationRules};
pub use self::table::{ArgumentKind, QueueArgument, QueueType, span_ms};
pub(crate) use self::table::{PolicyUse, names};
