//! The reserved keys in job data from which clients read a job's parent and children.

use bytes::{BufMut as _, BytesMut};
use framegate_broker::JobDependencies;

use crate::codec::{Item, MapWriter, as_text, parse_map, put_string_array};
use crate::commands::CommandError;

const PARENT: &str = "__parentId";
const PARENT_QUEUE: &str = "__parentQueue";
const CHILDREN: &str = "__childrenIds";
/// Keys that clients cannot update.
const RESERVED: [&str; 5] = [PARENT, PARENT_QUEUE, CHILDREN, "__flowParentId", "__flowParentIds"];

/// Returns the parent's queue if `data` contains both that queue and the id `parent`. Clients use these keys
/// to link a new job to an existing parent.
pub(crate) fn parent_queue<'a>(data: &'a [u8], parent: &str) -> Option<&'a str> {
    let map = parse_map(data)?;
    let text_field = |name: &str| map.get(name).and_then(as_text).filter(|text| !text.is_empty());
    text_field(PARENT_QUEUE).filter(|_| text_field(PARENT) == Some(parent))
}

/// Rewrites `data` with the job's current parent and children. Returns `None` if `data` is not a map.
pub(crate) fn with_dependencies(data: &[u8], dependencies: &JobDependencies) -> Option<Vec<u8>> {
    let map = parse_map(data)?;
    let mut buffer = BytesMut::with_capacity(data.len() + 128);
    let mut writer = MapWriter::begin(&mut buffer);
    for (key, value) in map {
        match key.item() {
            Item::Text(PARENT | PARENT_QUEUE | CHILDREN) => {}
            Item::Text(name) => writer.raw(name, value.bytes()),
            _ => writer.entry(key.bytes()).put_slice(value.bytes()),
        }
    }
    if let Some(parent) = &dependencies.parent {
        writer.text(PARENT, parent);
    }
    if let Some(queue) = &dependencies.parent_queue {
        writer.text(PARENT_QUEUE, queue);
    }
    if !dependencies.children.is_empty() {
        put_string_array(writer.name(CHILDREN), dependencies.children.iter().map(|id| &**id));
    }
    writer.end();
    Some(buffer.into())
}

/// Copies the reserved keys of `old` into `new`. Returns `None` if `old` has none.
///
/// # Errors
/// If `new` is not a map or sets a reserved key.
pub(crate) fn preserve_links(old: &[u8], new: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
    let Some(old) = parse_map(old) else { return Ok(None) };
    let preserved = RESERVED.into_iter().filter_map(|name| Some((name, old.get(name)?))).collect::<Vec<_>>();
    if preserved.is_empty() {
        return Ok(None);
    }
    let Some(new) = parse_map(new) else { return Err("flow job data must be an object".into()) };
    let mut buffer = BytesMut::new();
    let mut writer = MapWriter::begin(&mut buffer);
    for (key, value) in new {
        match key.item() {
            Item::Text(name) if name.starts_with("__") => {
                return Err(format!("flow job data key is reserved: {name}").into());
            }
            _ => writer.entry(key.bytes()).put_slice(value.bytes()),
        }
    }
    preserved.into_iter().for_each(|(name, value)| writer.raw(name, value.bytes()));
    writer.end();
    Ok(Some(buffer.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(entries: &[(&str, &str)]) -> Vec<u8> {
        let mut buffer = BytesMut::new();
        let mut map = MapWriter::begin(&mut buffer);
        entries.iter().for_each(|(name, text)| map.text(name, text));
        map.end();
        buffer.into()
    }

    #[test]
    fn parent_queue_requires_a_matching_parent_id() {
        let full = data(&[("__parentId", "p"), ("__parentQueue", "q")]);
        assert_eq!(parent_queue(&full, "p"), Some("q"));
        assert_eq!(parent_queue(&full, "other"), None);
        assert_eq!(parent_queue(&data(&[("__parentId", "p")]), "p"), None);
        assert_eq!(parent_queue(b"\x01", "p"), None);
    }

    #[test]
    fn changed_dependencies_replace_the_reserved_keys() {
        let old = data(&[("__parentId", "pending"), ("n", "1")]);
        let dependencies = JobDependencies {
            parent: Some("p".into()),
            parent_queue: Some(framegate_broker::Name::from_static("q")),
            ..JobDependencies::default()
        };
        let expected = data(&[("n", "1"), ("__parentId", "p"), ("__parentQueue", "q")]);
        assert_eq!(with_dependencies(&old, &dependencies), Some(expected));
        assert_eq!(with_dependencies(&old, &JobDependencies::default()), Some(data(&[("n", "1")])));
        assert_eq!(with_dependencies(b"\x01", &dependencies), None);
    }

    #[test]
    fn update_preserves_the_reserved_keys() {
        let old = data(&[("a", "1"), ("__parentId", "p")]);
        let preserved = preserve_links(&old, &data(&[("b", "2")]));
        assert_eq!(preserved, Ok(Some(data(&[("b", "2"), ("__parentId", "p")]))));
        let forged = preserve_links(&old, &data(&[("__parentId", "x")]));
        assert_eq!(forged, Err("flow job data key is reserved: __parentId".into()));
        assert_eq!(preserve_links(&old, b"\x01"), Err("flow job data must be an object".into()));
        assert_eq!(preserve_links(&data(&[("a", "1")]), b"\x01"), Ok(None));
    }
}
