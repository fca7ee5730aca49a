//! Allocations, copies and memory budgets.

mod allocations;
mod budgets;
mod large_messages;
mod nested_values;
mod small_machine;
