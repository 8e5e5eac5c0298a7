//! How many values a document decodes to, counted without decoding it. A few bytes of input can take hundreds in memory.

use super::wire::{Reader, Wire};
use super::{DEPTH_MAX, Error, decode_envelope};
use crate::gvk::GroupVersionKind;
use crate::schema::{Container, Element, Type, built_in_schema};

/// The number of values in a document.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Maps that take memory of their own.
    pub maps: usize,
    /// All values.
    pub values: usize,
}

impl Census {
    /// Counts JSON, well-formed or not.
    pub fn of_json(json: &[u8]) -> Self {
        let mut census = Self::default();
        let (mut in_string, mut is_escaped, mut before) = (false, false, [0; 2]);
        for byte in json.iter().copied() {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' if in_string => is_escaped = true,
                b'"' => in_string = !in_string,
                _ if in_string || byte.is_ascii_whitespace() => continue,
                b'{' => census.maps += 1,
                // The leaves of `managedFields`. An empty item of a list does count: decoding fills it with zero values.
                b'}' if before == *b":{" => census.maps -= 1,
                b',' | b'[' => census.values += 1,
                _ => {}
            }
            before = [before[1], byte];
        }
        Self { values: census.values + census.maps, ..census }
    }

    /// Counts a protobuf envelope of a built-in kind, as far as it is well-formed.
    pub fn of_envelope(bytes: &[u8]) -> Self {
        let mut census = Self::default();
        let Ok(unknown) = decode_envelope(bytes) else { return census };
        let gvk = GroupVersionKind::from_api_version(unknown.api_version, unknown.kind).unwrap_or_default();
        // Without a known kind in the envelope, the decoder takes the URL's. Two bytes are the least for a message.
        let at_worst = Self { maps: unknown.raw.len() / 2, values: unknown.raw.len() };
        match built_in_schema().kind(&gvk).map(|ty| census.count_message(ty, unknown.raw, DEPTH_MAX)) {
            // The decoder stops at the same error.
            Some(Ok(()) | Err(_)) => census,
            None => at_worst,
        }
    }

    fn count_message(&mut self, ty: &Type, bytes: &[u8], depth: usize) -> Result<(), Error> {
        let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
        self.maps += 1;
        let mut reader = Reader::new(bytes)?;
        while let Some((number, wire)) = reader.next()? {
            self.values += 1;
            let (Some(field), Wire::Bytes(inner)) = (ty.fields.iter().find(|field| field.number == number), wire)
            else {
                continue;
            };
            match (field.container, field.element) {
                (Container::Map, element) => self.count_entry(element, inner, depth)?,
                (_, element @ Element::Type(_)) => self.count_element(element, inner, depth)?,
                // Packed numbers take a byte each.
                (Container::List, Element::Scalar(scalar)) if super::protobuf_read::is_varint(scalar) => {
                    self.values += inner.len()
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn count_entry(&mut self, element: Element, bytes: &[u8], depth: usize) -> Result<(), Error> {
        let mut reader = Reader::new(bytes)?;
        while let Some((number, wire)) = reader.next()? {
            if let (2, Wire::Bytes(value)) = (number, wire) {
                self.count_element(element, value, depth)?;
            }
        }
        Ok(())
    }

    fn count_element(&mut self, element: Element, bytes: &[u8], depth: usize) -> Result<(), Error> {
        let Element::Type(id) = element else { return Ok(()) };
        let ty = built_in_schema().get(id);
        if ty.special.is_some() {
            // Some of these types carry raw JSON, behind a few bytes of framing.
            let Self { maps, values } = Self::of_json(raw_json(bytes));
            (self.maps, self.values) = (self.maps + maps, self.values + values);
        }
        let before = self.maps;
        let counted = self.count_message(ty, bytes, depth);
        self.maps -= usize::from(ty.special.is_some() && self.maps > before);
        counted
    }
}

/// The first field of a message, if it is a string.
fn raw_json(message: &[u8]) -> &[u8] {
    match Reader::new(message).and_then(|mut reader| reader.next()) {
        Ok(Some((1, Wire::Bytes(json)))) => json,
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode_envelope;
    use serde_json::json;

    #[test]
    fn json_is_counted_outside_its_strings() {
        assert_eq!(Census::of_json(br#"{"a": [{}, {"b": "{,\"{"}], "f:c": {}}"#), Census { maps: 3, values: 6 });
    }

    #[test]
    fn protobuf_is_counted_by_its_schema() {
        let gvk = GroupVersionKind::new("", "v1", "Pod");
        let pod = |containers: usize| json!({"spec": {"containers": vec![json!({"name": "c"}); containers]}});
        let maps = |containers| Census::of_envelope(&encode_envelope(&gvk, &pod(containers)).expect("a pod")).maps;
        assert!((1000..=2000).contains(&(maps(1001) - maps(1))), "{}", maps(1001));
    }
}
