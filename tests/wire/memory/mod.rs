//! Allocations, copies and memory budgets.

mod allocations;
mod budgets;
mod large_messages;
mod small_machine;
