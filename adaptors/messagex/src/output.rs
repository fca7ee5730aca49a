//! The driver's [`Outbound`], with the connection's state that determines how packets are written.

use std::ops::{Deref, DerefMut};

use framegate_adaptor_api::{Outbound, ServerState, Warnings};

use crate::limits::WARNED_COMMANDS_MAX;

/// How packets are delimited in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Framing {
    #[default]
    LengthPrefix,
    Lines,
}

/// The warnings of the commands that have not been answered, by request id.
#[derive(Debug, Default)]
pub(crate) struct PendingWarnings(Vec<(Box<str>, Warnings)>);

pub(crate) struct Output<'a> {
    outbound: &'a mut Outbound,
    pub(crate) framing: Framing,
    warnings: &'a mut PendingWarnings,
}

impl<'a> Output<'a> {
    pub(crate) fn new(
        outbound: &'a mut Outbound,
        framing: Framing,
        warnings: &'a mut PendingWarnings,
    ) -> Self {
        Self { outbound, framing, warnings }
    }

    /// Logs a command's warnings, and keeps them for its response.
    pub(crate) fn warn(&mut self, request_id: &str, warnings: Warnings, server: &ServerState) {
        warnings.log(server);
        if !warnings.as_slice().is_empty() && self.warnings.0.len() < WARNED_COMMANDS_MAX {
            self.warnings.0.push((request_id.into(), warnings));
        }
    }

    pub(crate) fn take_warnings(&mut self, request_id: &str) -> Option<Warnings> {
        let index = self.warnings.0.iter().position(|(id, _)| &**id == request_id)?;
        Some(self.warnings.0.swap_remove(index).1)
    }
}

impl Deref for Output<'_> {
    type Target = Outbound;

    fn deref(&self) -> &Outbound {
        self.outbound
    }
}

impl DerefMut for Output<'_> {
    fn deref_mut(&mut self) -> &mut Outbound {
        self.outbound
    }
}
