//! Parses and validates PUSHF. The whole flow is checked before it is submitted to the broker.
//!
//! A *flow* is a set of jobs, linked by parent and dependency relations, that is added atomically.

use std::collections::{HashMap, HashSet};

use framegate_broker::Name;

use super::fields::{CommandError, Fields, utf16_len};
use super::numbers::{OptionSource, check_numeric_options};
use super::options::{JobInput, Policies};
use super::queue_name::checked_queue;
use crate::codec::{Item, Raw, json_units, parse_map};
use crate::limits::{FLOW_DATA_UNITS_MAX, FLOW_ID_UNITS_MAX, FLOW_JOBS_MAX};

/// One job of a flow.
#[derive(Debug)]
pub(crate) struct FlowJob<'a> {
    pub(crate) id: &'a str,
    pub(crate) queue: Name,
    pub(crate) input: JobInput<'a>,
    pub(crate) fields: Fields<'a>,
}

/// Options that must be booleans in a flow.
const FLAGS: [&str; 8] = [
    "lifo",
    "removeOnComplete",
    "removeOnFail",
    "durable",
    "failParentOnFailure",
    "removeDependencyOnFailure",
    "continueParentOnFailure",
    "ignoreDependencyOnFailure",
];

/// Options that are not allowed in a flow, with their names in errors.
const UNSUPPORTED: [(&str, &str); 5] = [
    ("repeat", "repeat"),
    ("uniqueKey", "deduplication"),
    ("dedup", "deduplication"),
    ("debounceId", "debounce"),
    ("debounceTtl", "debounce"),
];

/// Parses a flow, failing with bunqueue's message for the first error.
pub(crate) fn flow<'a>(fields: &Fields<'a>) -> Result<Vec<FlowJob<'a>>, CommandError> {
    let Some(Item::List(list)) = fields.item("jobs") else { return Err("flow jobs must be an array".into()) };
    if list.count() > FLOW_JOBS_MAX {
        return Err(format!("flow exceeds the {FLOW_JOBS_MAX} job limit").into());
    }
    let mut jobs = Vec::with_capacity(list.count());
    let mut ids = HashSet::new();
    let mut data_units = 0;
    let mut links = 0;
    for (index, raw) in list.enumerate() {
        let Item::Map(map) = raw.item() else {
            return Err(format!("flow jobs[{index}] must be an object").into());
        };
        let job = flow_job(&Fields::checked(map)?, &mut ids)?;
        job.input.count_links(&mut links)?;
        data_units += Raw::parse(&job.input.data).and_then(json_units).unwrap_or(0);
        if data_units > FLOW_DATA_UNITS_MAX {
            return Err("flow data is too large (max 64MB per atomic batch)".into());
        }
        jobs.push(job);
    }
    check_topology(&jobs)?;
    Ok(jobs)
}

fn flow_job<'a>(job: &Fields<'a>, ids: &mut HashSet<&'a str>) -> Result<FlowJob<'a>, CommandError> {
    let Some(Item::Text(id)) = job.item("id") else { return Err("flow job id must be a string".into()) };
    if id.is_empty() || utf16_len(id) > FLOW_ID_UNITS_MAX {
        return Err("flow job id is invalid or is not well-formed Unicode".into());
    }
    if id.contains(':') {
        return Err("flow job id cannot contain a colon".into());
    }
    if !ids.insert(id) {
        return Err(format!("duplicate flow job id: {id}").into());
    }
    let queue = checked_queue(job).map_err(|_| {
        CommandError::from(format!("invalid flow queue: {}", job.text("queue").unwrap_or("undefined")))
    })?;
    let Some(Item::Map(input)) = job.item("input") else {
        return Err(format!("flow job input is invalid: {id}").into());
    };
    let fields = Fields::checked(input)?;
    if fields.item("customId").is_some_and(|custom_id| custom_id != Item::Text(id)) {
        return Err(format!("custom id does not match planned id: {id}").into());
    }
    if fields
        .item("parentId")
        .is_some_and(|parent| !matches!(parent, Item::Text(parent) if !parent.is_empty()))
    {
        return Err(format!("flow parent id is invalid: {id}").into());
    }
    for name in ["dependsOn", "childrenIds"] {
        let is_id = |id: &str| !id.is_empty() && utf16_len(id) <= FLOW_ID_UNITS_MAX;
        let ids = fields.texts(name).ok().map(Option::unwrap_or_default);
        if !ids.is_some_and(|ids| ids.into_iter().all(is_id)) {
            return Err(format!("{name} must be an array of valid string job ids").into());
        }
    }
    check_options(&fields)?;
    let input = JobInput::read_unchecked(&fields, "customId").map_err(|CommandError(text)| {
        match text.strip_prefix("Job name") {
            Some(rest) => CommandError::from(format!("flow job name{rest}")),
            None => CommandError(text),
        }
    })?;
    if parse_map(&input.data).is_none() {
        return Err("flow job data must be an object".into());
    }
    check_policies(&input)?;
    Ok(FlowJob { id, queue, input, fields })
}

fn check_options(fields: &Fields<'_>) -> Result<(), CommandError> {
    if let Some((_, feature)) = UNSUPPORTED.into_iter().find(|(name, _)| fields.item(name).is_some()) {
        return Err(format!("{feature} is not supported inside an atomic flow").into());
    }
    check_numeric_options(fields, OptionSource::Flow)?;
    match FLAGS.into_iter().find(|name| !matches!(fields.item(name), None | Some(Item::Bool(_)))) {
        Some(name) => Err(format!("{name} must be a boolean").into()),
        None => Ok(()),
    }
}

/// Checks that a job has at most one policy for how its failure affects its parent, and then has a parent.
fn check_policies(input: &JobInput<'_>) -> Result<(), CommandError> {
    let Policies { fail_parent, remove_dependency, ignore_dependency, continue_parent } =
        input.on_child_failure;
    let policies = [fail_parent, remove_dependency, ignore_dependency, continue_parent];
    match policies.into_iter().filter(|is_set| *is_set).count() {
        0 => Ok(()),
        1 if input.parent_id.is_some() => Ok(()),
        1 => Err("a flow failure policy requires a parent".into()),
        _ => Err("flow failure policies are mutually exclusive".into()),
    }
}

/// Checks that all links stay within the flow, that parents and children agree, and that there is no cycle.
fn check_topology(jobs: &[FlowJob<'_>]) -> Result<(), CommandError> {
    let by_id: HashMap<&str, &FlowJob<'_>> = jobs.iter().map(|job| (job.id, job)).collect();
    let is_unique = |ids: &[&str]| ids.iter().collect::<HashSet<_>>().len() == ids.len();
    for job in jobs {
        if !is_unique(&job.input.depends_on) {
            return Err(format!("duplicate dependency in flow job: {}", job.id).into());
        }
        if !is_unique(&job.input.children_ids) {
            return Err(format!("duplicate child in flow job: {}", job.id).into());
        }
    }
    for job in jobs {
        check_links(job, &by_id)?;
    }
    check_acyclic(jobs)
}

fn check_links(job: &FlowJob<'_>, by_id: &HashMap<&str, &FlowJob<'_>>) -> Result<(), CommandError> {
    let id = job.id;
    let input = &job.input;
    for dependency in &input.depends_on {
        if !by_id.contains_key(dependency) {
            return Err(format!("flow dependency not found: {dependency}").into());
        }
        if *dependency == id {
            return Err(format!("flow job cannot depend on itself: {id}").into());
        }
    }
    let dependencies: HashSet<&str> = input.depends_on.iter().copied().collect();
    for child in &input.children_ids {
        if !dependencies.contains(child) {
            return Err(format!("flow child is missing from dependencies: {child}").into());
        }
        if by_id.get(child).is_none_or(|child| child.input.parent_id != Some(id)) {
            return Err(format!("flow child {child} does not point back to parent {id}").into());
        }
    }
    let data = parse_map(&input.data);
    let data_field = |name: &str| data.and_then(|data| data.get(name)).map(Raw::item);
    if let Some(parent) = input.parent_id {
        let Some(owner) = by_id.get(parent) else {
            return Err(format!("flow parent not found: {parent}").into());
        };
        if !owner.input.children_ids.contains(&id) {
            return Err(format!("flow parent {parent} does not own child {id}").into());
        }
        let parent_matches = data_field("__parentId") == Some(Item::Text(parent))
            && data_field("__parentQueue") == Some(Item::Text(owner.queue.as_str()));
        if !parent_matches {
            return Err(format!("flow child {id} metadata does not match parent {parent}").into());
        }
    }
    let names_children = match data_field("__childrenIds") {
        Some(Item::List(list)) => list.map(Raw::item).eq(input.children_ids.iter().map(|id| Item::Text(id))),
        _ => false,
    };
    if !input.children_ids.is_empty() && !names_children {
        return Err(format!("flow parent {id} children does not match the canonical flow topology").into());
    }
    Ok(())
}

/// Detects dependency cycles with Kahn's algorithm.
fn check_acyclic(jobs: &[FlowJob<'_>]) -> Result<(), CommandError> {
    let mut waiting: HashMap<&str, usize> =
        jobs.iter().map(|job| (job.id, job.input.depends_on.len())).collect();
    let mut dependents: HashMap<&str, Vec<&str>> = HashMap::new();
    for job in jobs {
        job.input
            .depends_on
            .iter()
            .for_each(|dependency| dependents.entry(dependency).or_default().push(job.id));
    }
    let mut ready: Vec<&str> =
        jobs.iter().filter(|job| job.input.depends_on.is_empty()).map(|job| job.id).collect();
    let mut count = 0;
    while let Some(id) = ready.pop() {
        count += 1;
        for dependent in dependents.get(id).into_iter().flatten() {
            let remaining = waiting.entry(dependent).or_default();
            *remaining = remaining.saturating_sub(1);
            if *remaining == 0 {
                ready.push(dependent);
            }
        }
    }
    if count < jobs.len() { Err("flow contains a dependency cycle".into()) } else { Ok(()) }
}
