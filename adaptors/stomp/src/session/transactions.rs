//! Buffers the commands of open transactions.

use std::collections::BTreeMap;

use framegate_adaptor_api::broker::{Outcome, Publish};
use framegate_adaptor_api::session::{Held, Outbound};

const TRANSACTIONS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 255;
/// The limits of all open transactions of a connection together.
const ACTIONS_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 * 1024 * 1024;

/// A command that can be part of a transaction.
pub(super) enum Action {
    Publish(Box<Publish>),
    Settle { tag: u64, outcome: Outcome },
}

impl Action {
    fn bytes(&self) -> usize {
        match self {
            Self::Publish(publish) => publish.frame.as_bytes().len(),
            Self::Settle { .. } => 0,
        }
    }
}

#[derive(Default)]
pub(super) struct Transactions {
    open: BTreeMap<String, (Vec<Action>, Held)>,
    actions: usize,
    bytes: usize,
}

impl Transactions {
    pub(super) fn begin(&mut self, name: &str) -> Result<(), String> {
        if name.len() > NAME_BYTES_MAX {
            return Err(format!(
                "transaction name too large: {} bytes, maximum is {NAME_BYTES_MAX}",
                name.len()
            ));
        }
        if self.open.contains_key(name) {
            return Err(format!("transaction {name:?} has already begun"));
        }
        if self.open.len() == TRANSACTIONS_MAX {
            return Err(format!("too many open transactions: maximum is {TRANSACTIONS_MAX}"));
        }
        self.open.insert(name.to_owned(), Default::default());
        Ok(())
    }

    pub(super) fn add(&mut self, name: &str, action: Action, out: &Outbound) -> Result<(), String> {
        let (actions, held) = self.open.get_mut(name).ok_or_else(|| unknown(name))?;
        if self.actions == ACTIONS_MAX || self.bytes + action.bytes() > BYTES_MAX {
            return Err(format!(
                "transactions too large: maximum is {ACTIONS_MAX} commands and {BYTES_MAX} bytes"
            ));
        }
        let charged = match &action {
            Action::Publish(publish) => out.hold_publish(held, publish),
            Action::Settle { .. } => out.hold(held, 2 * size_of::<Action>()),
        };
        charged.map_err(|error| error.to_string())?;
        self.actions += 1;
        self.bytes += action.bytes();
        actions.push(action);
        Ok(())
    }

    /// Ends a transaction and returns its commands.
    pub(super) fn end(&mut self, name: &str) -> Result<Vec<Action>, String> {
        let (actions, _) = self.open.remove(name).ok_or_else(|| unknown(name))?;
        self.actions -= actions.len();
        self.bytes -= actions.iter().map(Action::bytes).sum::<usize>();
        Ok(actions)
    }
}

fn unknown(name: &str) -> String {
    format!("unknown transaction {:?}", format!("{name:.NAME_BYTES_MAX$}"))
}
