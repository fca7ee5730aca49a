//! The A2A data model and conversions between protocol versions. The gateway uses the 1.0 form internally.

mod changes;
mod members;
mod merge;
mod names;
mod part;
mod protobuf;
mod state;
mod to_v03;
mod to_v1;
mod version;
mod view;

pub(crate) use changes::{LISTS, ListDelta, apply_segment};
pub(crate) use members::{find_misspelled, is_unambiguous, resembles_call};
pub(crate) use merge::{MergeState, append_part, merge, updates};
pub(crate) use names::{normalize_names, strip_unknown_members};
pub(crate) use part::{Part, read_part};
pub(crate) use protobuf::{params_from_protobuf, result_to_protobuf, task_to_protobuf};
pub(crate) use state::State;
pub(crate) use to_v1::{params_to_v1, push_to_v1, result_to_v1};
pub(crate) use to_v03::{params_to_v03, push_to_v03, result_to_v03, task_to_v03};
pub(crate) use version::Version;
pub(crate) use view::View;
