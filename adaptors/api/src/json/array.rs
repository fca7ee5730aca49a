//! Splits a JSON array under a limit on its length. A list of all elements can take eight times the size of the text.

use std::fmt;

use serde::de::{Deserializer as _, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// Returns the first `elements_max` elements of a JSON array, unparsed, and the length of the whole array.
///
/// # Errors
/// Fails if `text` is not a JSON array.
pub fn read_array(text: &[u8], elements_max: usize) -> Result<(Vec<&RawValue>, usize), serde_json::Error> {
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    let array = deserializer.deserialize_seq(ArrayVisitor { elements_max })?;
    deserializer.end()?;
    Ok(array)
}

struct ArrayVisitor {
    elements_max: usize,
}

impl<'de> Visitor<'de> for ArrayVisitor {
    type Value = (Vec<&'de RawValue>, usize);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut source: A) -> Result<Self::Value, A::Error> {
        let mut elements = Vec::new();
        let mut count = 0;
        while let Some(element) = source.next_element::<&'de RawValue>()? {
            if count < self.elements_max {
                elements.push(element);
            }
            count += 1;
        }
        Ok((elements, count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_over_the_limit_are_counted_but_not_kept() {
        for (text, kept, length) in [("[]", "", 0), (" [1, {}] ", "1{}", 2), ("[1,2,[3,4],5]", "12", 4)] {
            let (elements, count) = read_array(text.as_bytes(), 2).unwrap();
            let joined: String = elements.into_iter().map(RawValue::get).collect();
            assert_eq!((joined.as_str(), count), (kept, length));
        }
        for invalid in ["{}", "[1,2,3", "[] 1"] {
            assert!(read_array(invalid.as_bytes(), 2).is_err(), "{invalid}");
        }
    }
}
