//! Durable bindings in creation order, indexed so that a change does not scan the others.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::types::definition::{BindTarget, BindingSpec, HeaderValue};
use crate::types::name::Name;

/// Binding ids by vhost and by source or target.
type EndpointIndex<T> = HashMap<(Name, T), BTreeSet<u64>>;

#[derive(Debug, Default)]
pub(crate) struct Bindings {
    by_id: BTreeMap<u64, (Name, BindingSpec)>,
    next: u64,
    /// Binding ids by the hash of their identity. Collisions are resolved by comparison.
    by_hash: HashMap<u64, BTreeSet<u64>>,
    by_source: EndpointIndex<Name>,
    by_target: EndpointIndex<BindTarget>,
}

impl Bindings {
    /// Appends a binding unless it already exists.
    pub(crate) fn insert(&mut self, vhost: Name, binding: BindingSpec) {
        if self.find(&vhost, &binding).is_some() {
            return;
        }
        let id = self.next;
        self.next += 1;
        self.by_hash.entry(hash(&vhost, &binding)).or_default().insert(id);
        self.by_source.entry((vhost.clone(), binding.exchange.clone())).or_default().insert(id);
        self.by_target.entry((vhost.clone(), binding.target.clone())).or_default().insert(id);
        self.by_id.insert(id, (vhost, binding));
    }

    pub(crate) fn remove(&mut self, vhost: &Name, binding: &BindingSpec) {
        if let Some(id) = self.find(vhost, binding) {
            self.remove_at(id);
        }
    }

    /// Removes all bindings from an exchange.
    pub(crate) fn remove_by_source(&mut self, vhost: &Name, exchange: &Name) {
        for id in self.by_source.remove(&(vhost.clone(), exchange.clone())).unwrap_or_default() {
            self.remove_at(id);
        }
    }

    /// Removes all bindings to a target.
    pub(crate) fn remove_by_target(&mut self, vhost: &Name, target: &BindTarget) {
        for id in self.by_target.remove(&(vhost.clone(), target.clone())).unwrap_or_default() {
            self.remove_at(id);
        }
    }

    /// Iterates in creation order.
    pub(crate) fn iter(&self) -> std::collections::btree_map::Values<'_, u64, (Name, BindingSpec)> {
        self.by_id.values()
    }

    fn find(&self, vhost: &Name, binding: &BindingSpec) -> Option<u64> {
        let by_hash = self.by_hash.get(&hash(vhost, binding))?;
        by_hash.iter().copied().find(|id| self.by_id.get(id).is_some_and(|(v, b)| v == vhost && b == binding))
    }

    fn remove_at(&mut self, id: u64) {
        let Some((vhost, binding)) = self.by_id.remove(&id) else { return };
        unindex(self.by_hash.entry(hash(&vhost, &binding)), id);
        unindex(self.by_source.entry((vhost.clone(), binding.exchange)), id);
        unindex(self.by_target.entry((vhost, binding.target)), id);
    }
}

impl<'a> IntoIterator for &'a Bindings {
    type Item = &'a (Name, BindingSpec);
    type IntoIter = std::collections::btree_map::Values<'a, u64, (Name, BindingSpec)>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

fn unindex<K>(entry: Entry<'_, K, BTreeSet<u64>>, id: u64) {
    if let Entry::Occupied(mut entry) = entry {
        entry.get_mut().remove(&id);
        if entry.get().is_empty() {
            entry.remove();
        }
    }
}

/// Hashes a binding consistently with its equality.
fn hash(vhost: &Name, binding: &BindingSpec) -> u64 {
    let mut hasher = DefaultHasher::new();
    (vhost, &binding.exchange, &binding.target, &binding.key).hash(&mut hasher);
    for (name, value) in &binding.arguments {
        (name, std::mem::discriminant(value)).hash(&mut hasher);
        match value {
            HeaderValue::Bool(v) => v.hash(&mut hasher),
            HeaderValue::Int(v) => v.hash(&mut hasher),
            HeaderValue::Time(v) => v.hash(&mut hasher),
            HeaderValue::Text(v) => v.hash(&mut hasher),
            HeaderValue::Bytes(v) => v.hash(&mut hasher),
            // Adding zero turns -0.0 into 0.0, which is equal to it.
            HeaderValue::Float(v) => (v + 0.0).to_bits().hash(&mut hasher),
            HeaderValue::Null => {}
        }
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).expect("name is too long")
    }

    fn binding(exchange: u8, target: u8, key: u8) -> BindingSpec {
        let target = match target {
            0 => BindTarget::Exchange(name("x0")),
            n => BindTarget::Queue(name(&format!("q{n}"))),
        };
        let arguments = match key {
            0 => vec![(name("f"), HeaderValue::Float(0.0))],
            1 => vec![(name("f"), HeaderValue::Float(-0.0))],
            2 => vec![(name("n"), HeaderValue::Null)],
            _ => Vec::new(),
        };
        let key = if key < 3 { name("") } else { name(&key.to_string()) };
        BindingSpec { exchange: name(&format!("x{exchange}")), target, key, arguments }
    }

    proptest::proptest! {
        #[test]
        fn behaves_like_an_ordered_list(
            steps in proptest::collection::vec((0_u8..10, 0_u8..2, 0_u8..2, 0_u8..3, 0_u8..5), 1..300)
        ) {
            let mut bindings = Bindings::default();
            let mut model: Vec<(Name, BindingSpec)> = Vec::new();
            for (op, vhost, exchange, target, key) in steps {
                let vhost = name(&format!("v{vhost}"));
                let spec = binding(exchange, target, key);
                match op {
                    0..=6 => {
                        if !model.iter().any(|(v, b)| *v == vhost && *b == spec) {
                            model.push((vhost.clone(), spec.clone()));
                        }
                        bindings.insert(vhost, spec);
                    }
                    7 => {
                        model.retain(|(v, b)| *v != vhost || *b != spec);
                        bindings.remove(&vhost, &spec);
                    }
                    8 => {
                        model.retain(|(v, b)| *v != vhost || b.exchange != spec.exchange);
                        bindings.remove_by_source(&vhost, &spec.exchange);
                    }
                    _ => {
                        model.retain(|(v, b)| *v != vhost || b.target != spec.target);
                        bindings.remove_by_target(&vhost, &spec.target);
                    }
                }
                assert!(bindings.iter().eq(model.iter()));
                let ends = bindings.by_source.values().map(BTreeSet::len).sum::<usize>();
                assert_eq!((ends, bindings.by_hash.values().map(BTreeSet::len).sum()), (model.len(), model.len()));
            }
        }
    }
}
