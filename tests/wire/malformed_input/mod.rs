//! Input that breaks the rules of its protocol.

mod fuzz_corpus;
mod listeners;
