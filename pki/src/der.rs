//! Just enough DER to replace the fields of a certificate.

pub(crate) const SEQUENCE: u8 = 0x30;

/// The lengths of the header and of the content of the DER value that `der` begins with.
fn lengths(der: &[u8]) -> Option<(usize, usize)> {
    let first = usize::from(*der.get(1)?);
    let Some(count) = first.checked_sub(0x80) else { return Some((2, first)) };
    Some((2 + count, der.get(2..2 + count)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte))))
}

/// The encoded elements of a DER sequence.
pub(crate) fn elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = sequence.get(lengths(sequence)?.0..)?;
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let (header, content) = lengths(rest)?;
        let (element, after) = rest.split_at_checked(header.checked_add(content)?)?;
        elements.push(element);
        rest = after;
    }
    Some(elements)
}

pub(crate) fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = &length[length.iter().position(|byte| *byte != 0).unwrap_or(length.len() - 1)..];
    let long_form = (content.len() >= 0x80).then_some(0x80 | digits.len() as u8);
    [&[tag], long_form.as_slice(), digits, content].concat()
}
