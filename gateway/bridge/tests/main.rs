//! Tests a broker with a bridge to the memory engine.

mod outbound;
mod panics;
mod publishing;
mod reading;
mod support;

// Registers the codec `cloudevents-json`.
use framegate_cloudevents as _;
