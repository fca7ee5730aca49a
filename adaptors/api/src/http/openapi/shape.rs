//! The member names that a JSON Schema allows, and a search for other names that builds no tree.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// The closed objects within a value. The default allows anything, as a payload or a free-form map does.
#[derive(Debug, Default)]
pub(super) struct Shape {
    /// The members, if an object may have no others.
    members: Option<Vec<(String, Shape)>>,
    items: Option<Box<Shape>>,
}

/// A member that would have no effect. `path` leads to its object, and is empty or ends with a dot.
pub(super) enum Fault<'a> {
    Unknown { path: String, name: String, known: Vec<&'a str> },
    Repeated { path: String, name: String },
}

impl Shape {
    /// An object without members.
    pub(super) const EMPTY: Self = Self { members: Some(Vec::new()), items: None };

    /// Reads a schema of `document`. Where a schema contains itself, the nested values may be anything.
    pub(super) fn of(document: &Value, schema: &Value) -> Self {
        Self::within(document, schema, &[])
    }

    fn within(document: &Value, schema: &Value, references: &[&str]) -> Self {
        if let Some(reference) = schema["$ref"].as_str() {
            let target = document.pointer(reference.trim_start_matches('#'));
            return match target.filter(|_| !references.contains(&reference)) {
                Some(target) => Self::within(document, target, &[references, &[reference]].concat()),
                None => Self::default(),
            };
        }
        let nested = |schema| Self::within(document, schema, references);
        let properties = schema["properties"].as_object().into_iter().flatten();
        let mut shape = Self {
            members: (schema["additionalProperties"] == false)
                .then(|| properties.map(|(name, schema)| (name.clone(), nested(schema))).collect()),
            items: schema.get("items").map(|items| Box::new(nested(items))),
        };
        // Alternatives allow the members of each. The route's parser refuses a mixture.
        let alternatives = ["anyOf", "oneOf"].into_iter().filter_map(|keyword| schema[keyword].as_array());
        for Self { members, items } in alternatives.flatten().map(nested) {
            if let Some(members) = members {
                shape.members.get_or_insert_default().extend(members);
            }
            shape.items = shape.items.or(items);
        }
        shape
    }

    pub(super) fn is_list(&self) -> bool {
        self.items.is_some()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.members.iter().flatten().map(|(name, _)| name.as_str())
    }

    /// Returns the first fault that precedes any syntax error.
    pub(super) fn find_fault(&self, json: &[u8]) -> Option<Fault<'_>> {
        let mut fault = None;
        let search = Search { shape: self, fault: &mut fault };
        search.deserialize(&mut serde_json::Deserializer::from_slice(json)).err().and(fault)
    }
}

/// Visits a value, and stops with an error once it has stored a fault.
struct Search<'a, 'f> {
    shape: &'a Shape,
    fault: &'f mut Option<Fault<'a>>,
}

impl Search<'_, '_> {
    /// Adds a step to the path of a fault that was found in a nested value.
    fn enclose(&mut self, step: impl fmt::Display) {
        if let Some(Fault::Unknown { path, .. } | Fault::Repeated { path, .. }) = self.fault {
            *path = format!("{step}.{path}");
        }
    }
}

#[derive(Deserialize)]
struct MemberName<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> DeserializeSeed<'de> for Search<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.shape {
            Shape { members: None, items: None } => IgnoredAny::deserialize(deserializer).map(drop),
            _ => deserializer.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for Search<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        let Some(members) = &self.shape.members else { return IgnoredAny.visit_map(map).map(drop) };
        let mut seen = Vec::new();
        while let Some(MemberName(name)) = map.next_key()? {
            let path = String::new();
            *self.fault = Some(match members.iter().find(|(known, _)| *known == name) {
                None => Fault::Unknown { path, name: name.into(), known: self.shape.names().collect() },
                Some(_) if seen.contains(&name) => Fault::Repeated { path, name: name.into() },
                Some((_, shape)) => {
                    map.next_value_seed(Search { shape, fault: self.fault })
                        .inspect_err(|_| self.enclose(&name))?;
                    seen.push(name);
                    continue;
                }
            });
            return Err(A::Error::custom("a member has no effect"));
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        let Some(shape) = &self.shape.items else { return IgnoredAny.visit_seq(items).map(drop) };
        for index in 0_usize.. {
            let item = items.next_element_seed(Search { shape, fault: self.fault });
            if item.inspect_err(|_| self.enclose(index))?.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }
}
