//! The protocol's objects in both generations, and conversion both ways. Inside, objects have the shape of 1.0.

mod buffers;
mod down;
mod merge;
mod names;
mod part;
mod state;
mod up;
mod version;

pub(crate) use buffers::{params_in, result_out, task_out};
pub(crate) use down::{params_down, push_down, result_down, task_down};
pub(crate) use merge::{ArtifactIndex, grow, history_of, merge, updates};
pub(crate) use names::{known_members, usual_names};
pub(crate) use part::{Part, read_part};
pub(crate) use state::State;
pub(crate) use up::{params_up, push_up, result_up};
pub(crate) use version::Version;
