//! The fields of a protobuf message by their names, for a reader that needs only some of them.

use std::borrow::Cow;

use jiff::Timestamp;
use serde::de::DeserializeOwned;

use super::protobuf_partial::open;
use super::protobuf_read::message;
use super::protobuf_typed::decode_message;
use super::wire::{Reader, Wire, put_bytes, put_fixed64, put_nested, put_number};
use super::{DEPTH_MAX, Error};
use crate::schema::{Field, Type};

const WRONG_TYPE: Error = Error::Protobuf("wrong wireType");

/// An undecoded message of a built-in type.
#[derive(Clone, Copy)]
pub struct Message<'a> {
    ty: &'static Type,
    bytes: &'a [u8],
}

/// One field of a message, or one item of it if it is a list or a map.
#[derive(Clone, Copy)]
pub struct Member<'a> {
    field: &'static Field,
    wire: Wire<'a>,
}

/// What [`Message::filter`] does with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filter {
    /// Copies it.
    Keep,
    /// Leaves it out.
    Drop,
    /// Decides for each of its own members.
    Descend,
}

impl<'a> Message<'a> {
    /// The object in an envelope.
    pub fn open(envelope: &'a [u8]) -> Result<Self, Error> {
        let (ty, bytes) = open(envelope)?;
        Ok(Self { ty, bytes })
    }

    /// Another message of the same type.
    pub fn with_bytes(self, bytes: &[u8]) -> Message<'_> {
        Message { ty: self.ty, bytes }
    }

    /// Calls `visit` for each member that the schema knows.
    pub fn for_each(self, mut visit: impl FnMut(Member<'a>) -> Result<(), Error>) -> Result<(), Error> {
        let mut reader = Reader::new(self.bytes)?;
        while let Some((number, wire)) = reader.next()? {
            if let Some(field) = self.ty.numbered(number) {
                visit(Member { field, wire })?;
            }
        }
        Ok(())
    }

    /// The encoding of a message with only some of the members.
    pub fn filter(self, decide: &dyn Fn(Member<'_>) -> Filter) -> Result<Vec<u8>, Error> {
        let mut out = Vec::with_capacity(self.bytes.len());
        self.filter_into(&mut out, decide, DEPTH_MAX)?;
        Ok(out)
    }

    fn filter_into(self, out: &mut Vec<u8>, decide: &dyn Fn(Member<'_>) -> Filter, depth: usize) -> Result<(), Error> {
        let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
        self.for_each(|member| {
            let number = member.field.number;
            match (decide(member), member.wire) {
                (Filter::Drop, _) => {}
                (Filter::Descend, _) => {
                    put_nested(out, number, |out| member.message()?.filter_into(out, decide, depth))?
                }
                (Filter::Keep, Wire::Bytes(bytes)) => put_bytes(out, number, bytes),
                (Filter::Keep, Wire::Varint(value)) => put_number(out, number, value),
                (Filter::Keep, Wire::Fixed64(value)) => put_fixed64(out, number, value),
                (Filter::Keep, Wire::Fixed32 | Wire::Group) => return Err(WRONG_TYPE),
            }
            Ok(())
        })
    }

    /// Decodes all of it, as `K` would decode its JSON.
    pub fn decode<K: DeserializeOwned>(self) -> Result<K, Error> {
        decode_message(self.ty, self.bytes)
    }
}

impl<'a> Member<'a> {
    /// The field's name in JSON.
    pub fn name(self) -> &'static str {
        self.field.name
    }

    /// Whether JSON has its members directly in the parent.
    pub fn is_inline(self) -> bool {
        self.field.inline
    }

    /// The value of a field that is a struct.
    pub fn message(self) -> Result<Message<'a>, Error> {
        Ok(Message { ty: self.field.element_type().ok_or(WRONG_TYPE)?, bytes: message(self.wire)? })
    }

    /// The value of a string. Go accepts invalid UTF-8, and replaces it when it prints JSON.
    pub fn text(self) -> Result<Cow<'a, str>, Error> {
        text(self.wire)
    }

    /// The value of an integer, or 0 or 1 for a boolean.
    pub fn integer(self) -> Result<i64, Error> {
        integer(self.wire)
    }

    /// The value of a `Time`, which has whole seconds; `None` for Go's zero value.
    pub fn time(self) -> Result<Option<Timestamp>, Error> {
        let [Some(seconds), _] = first_two(self.wire)? else { return Ok(None) };
        Ok(Timestamp::from_second(integer(seconds)?).ok())
    }

    /// The key and the value of an entry in a map of strings.
    pub fn entry(self) -> Result<(String, String), Error> {
        let [key, value] = first_two(self.wire)?.map(|part| part.map_or(Ok(Cow::Borrowed("")), text));
        Ok((key?.into_owned(), value?.into_owned()))
    }
}

fn text(wire: Wire<'_>) -> Result<Cow<'_, str>, Error> {
    let bytes = message(wire)?;
    Ok(str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed))
}

fn integer(wire: Wire<'_>) -> Result<i64, Error> {
    match wire {
        Wire::Varint(value) => Ok(value.cast_signed()),
        _ => Err(WRONG_TYPE),
    }
}

/// Fields 1 and 2 of a message that the schema does not describe.
fn first_two(wire: Wire<'_>) -> Result<[Option<Wire<'_>>; 2], Error> {
    let mut found = [None; 2];
    let mut reader = Reader::new(message(wire)?)?;
    while let Some((number, wire)) = reader.next()? {
        if let Some(slot) = found.get_mut(number as usize - 1) {
            *slot = Some(wire);
        }
    }
    Ok(found)
}
