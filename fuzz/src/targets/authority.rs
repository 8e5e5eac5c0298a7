//! The first bytes of a connection, in which the server looks for an `:authority` that is none before HTTP/2 reads them.

use anyhow::Result;
use xebec_store::fuzzing::mend_authorities;

use super::Target;
use crate::input::Input;

/// The preface, and no settings.
const BEGINNING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// HEADERS frames: a URL as it is, one in Huffman's code, and a socket's path with the field's name, padding and a priority.
const REQUESTS: [&[u8]; 3] = [
    b"\0\0\x0d\x01\x04\0\0\0\x01\x83\x86\x84\x41\x08http://h",
    b"\0\0\x16\x01\x04\0\0\0\x01\x83\x86\x84\x41\x91\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3",
    b"\0\0\x16\x01\x2c\0\0\0\x01\x01\0\0\0\0\x0f\x00\x0a:authority\x02/s\0",
];

/// Connections; each part of an input is one piece that arrives.
pub struct Authorities;

impl Target for Authorities {
    fn seeds(&self) -> Result<Vec<Input>> {
        Ok(REQUESTS.iter().map(|request| Input::one(0, [BEGINNING, request, request].concat())).collect())
    }

    fn run(&mut self, input: &Input) -> u64 {
        let sent: Vec<u8> = input.parts.iter().flat_map(|part| part.bytes.iter().copied()).collect();
        let read = mend_authorities(input.parts.iter().map(|part| &part.bytes[..]));
        assert_eq!(mend_authorities(sent.chunks(1)), read, "it matters how the bytes arrive");
        assert_eq!(mend_authorities([&read[..]]), read, "what was mended is not sound");
        u64::from(read != sent) + 2 * u64::from(read.len() != sent.len())
    }
}
