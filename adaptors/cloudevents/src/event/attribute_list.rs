//! The attributes of a published event. They share one string, so an event takes two allocations.

use std::fmt::{self, Write as _};

use super::model::Scalar;

/// Enough for the attributes of a typical event.
const INITIAL_TEXT_BYTES: usize = 256;
const INITIAL_ENTRIES: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attribute<'a> {
    pub(crate) name: &'a str,
    /// The canonical string form.
    pub(crate) value: &'a str,
    pub(crate) scalar: Scalar,
}

/// The offsets of an attribute in the text.
#[derive(Clone, Copy)]
struct Entry {
    name: usize,
    value: usize,
    end: usize,
    scalar: Scalar,
}

impl Entry {
    fn read(self, text: &str) -> Attribute<'_> {
        Attribute {
            name: &text[self.name..self.value],
            value: &text[self.value..self.end],
            scalar: self.scalar,
        }
    }

    fn is_named(self, text: &str, name: &str) -> bool {
        self.value - self.name == name.len() && text.as_bytes()[self.name..self.value] == *name.as_bytes()
    }
}

/// Attributes in the order in which they were added.
#[derive(Clone)]
pub(crate) struct AttributeList {
    text: String,
    entries: Vec<Entry>,
}

impl AttributeList {
    pub(crate) fn new() -> Self {
        Self { text: String::with_capacity(INITIAL_TEXT_BYTES), entries: Vec::with_capacity(INITIAL_ENTRIES) }
    }

    pub(crate) fn push(&mut self, name: &str, value: &str, scalar: Scalar) {
        self.push_with(name, scalar, |text| text.push_str(value));
    }

    /// Adds a string attribute.
    pub(crate) fn push_formatted(&mut self, name: &str, value: fmt::Arguments<'_>) {
        // Writing to memory cannot fail.
        self.push_with(name, Scalar::Text, |text| _ = text.write_fmt(value));
    }

    fn push_with(&mut self, name: &str, scalar: Scalar, write_value: impl FnOnce(&mut String)) {
        let start = self.text.len();
        self.text.push_str(name);
        write_value(&mut self.text);
        self.entries.push(Entry { name: start, value: start + name.len(), end: self.text.len(), scalar });
    }

    /// Replaces the value of the attribute `name`, if there is one.
    pub(crate) fn replace(&mut self, name: &str, value: &str) {
        if let Some(index) = self.entries.iter().position(|entry| entry.is_named(&self.text, name)) {
            self.push(name, value, Scalar::Text);
            self.entries.swap_remove(index);
        }
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.entries.retain(|entry| is_kept(entry.read(&self.text).name));
    }

    /// Returns the value of the first attribute with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let entry = self.entries.iter().find(|entry| entry.is_named(&self.text, name))?;
        Some(&self.text[entry.value..entry.end])
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = Attribute<'_>> + Clone {
        self.entries.iter().map(|entry| entry.read(&self.text))
    }
}

impl PartialEq for AttributeList {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for AttributeList {}

impl fmt::Debug for AttributeList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(37), failure_persistence: None, ..Config::default() })]

        #[test]
        fn behaves_like_a_vector_of_pairs(steps in vec((0..4_u8, "[aé]{0,2}", ".{0,40}"), 0..24)) {
            let mut list = AttributeList::new();
            let mut pairs = Vec::<(&str, &str)>::new();
            for (step, name, value) in &steps {
                match step {
                    0 => {
                        list.retain(|other| other != name);
                        pairs.retain(|(other, _)| other != name);
                    }
                    1 => {
                        list.replace(name, value);
                        pairs.iter_mut().filter(|pair| pair.0 == name).take(1).for_each(|pair| pair.1 = value);
                    }
                    _ => {
                        list.push(name, value, Scalar::Text);
                        pairs.push((name, value));
                    }
                }
                prop_assert_eq!(list.get(name), pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1));
                prop_assert_eq!(&list.iter().map(|a| (a.name, a.value)).collect::<Vec<_>>(), &pairs);
            }
        }
    }
}
