//! Field sections without the dynamic table, whose capacity the router announces as zero (RFC 9204, section 4.5).

use super::error::{Code, Error};
use super::static_table::FIELDS;
use crate::wire::hpack::{huffman, integer};
use crate::wire::http1::rewrite::FieldSink;

/// What a field counts beyond its name and value (RFC 9114, section 4.2.2).
const FIELD_OVERHEAD: usize = 32;
const INVALID: Error = Error::Connection(Code::Decompression);

/// Passes each field to `emit`, until their decoded size exceeds `limit`.
pub(super) fn decode(
    mut block: &[u8],
    limit: usize,
    mut emit: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let rest = &mut block;
    // The Required Insert Count, and the Base.
    if integer(rest, 8) != Some(0) || integer(rest, 7).is_none() {
        return Err(INVALID);
    }
    let (mut name, mut value, mut size) = (Vec::new(), Vec::new(), 0);
    while !rest.is_empty() {
        let (name, value) = field(rest, &mut name, &mut value).ok_or(INVALID)?;
        size += name.len() + value.len() + FIELD_OVERHEAD;
        if size > limit {
            return Err(Error::TooLarge);
        }
        emit(name, value)?;
    }
    Ok(())
}

/// `name` and `value` are room for decoded strings.
fn field<'a: 'b, 'b>(
    rest: &mut &'a [u8],
    name: &'b mut Vec<u8>,
    value: &'b mut Vec<u8>,
) -> Option<(&'b [u8], &'b [u8])> {
    let name = match *rest.first()? {
        0xc0.. => {
            let (name, value) = FIELDS.get(integer(rest, 6)?)?;
            return Some((name.as_bytes(), value.as_bytes()));
        }
        0x50..0x60 | 0x70..0x80 => FIELDS.get(integer(rest, 4)?)?.0.as_bytes(),
        0x20..0x40 => string(rest, 3, name)?,
        // The other forms refer to the dynamic table.
        _ => return None,
    };
    Some((name, string(rest, 7, value)?))
}

fn string<'a: 'b, 'b>(
    rest: &mut &'a [u8],
    prefix_bits: u32,
    decoded: &'b mut Vec<u8>,
) -> Option<&'b [u8]> {
    let is_huffman = *rest.first()? & 1 << prefix_bits != 0;
    let length = integer(rest, prefix_bits)?;
    let bytes = rest.split_off(..length)?;
    if !is_huffman {
        return Some(bytes);
    }
    decoded.clear();
    // The shortest code has five bits.
    decoded.reserve(length * 8 / 5);
    huffman::decode(bytes, |byte| decoded.push(byte)).then_some(decoded)
}

/// An encoded field section. Names come from the static table where it has them; values are not compressed.
pub(crate) struct Section(Vec<u8>);

impl Section {
    pub(crate) fn new() -> Self {
        let mut bytes = Vec::with_capacity(512);
        bytes.extend([0, 0]);
        Self(bytes)
    }

    pub(crate) fn of_response(status: u16) -> Self {
        let mut section = Self::new();
        let mut digits = itoa::Buffer::new();
        let field = (":status", digits.format(status));
        match FIELDS.iter().position(|it| *it == field) {
            Some(index) => section.integer(0xc0, 6, index),
            None => section.field(field.0.as_bytes(), field.1.as_bytes()),
        }
        section
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn integer(&mut self, flags: u8, prefix_bits: u32, value: usize) {
        let mask = (1 << prefix_bits) - 1;
        self.0.push(flags | value.min(mask) as u8);
        let Some(mut rest) = value.checked_sub(mask) else {
            return;
        };
        while rest >= 0x80 {
            self.0.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.0.push(rest as u8);
    }
}

impl FieldSink for Section {
    const HTTP1: bool = false;

    fn field(&mut self, name: &[u8], value: &[u8]) {
        match FIELDS
            .iter()
            .position(|it| it.0.as_bytes().eq_ignore_ascii_case(name))
        {
            Some(index) => self.integer(0x50, 4, index),
            None => {
                self.integer(0x20, 3, name.len());
                self.0.extend(name.iter().map(u8::to_ascii_lowercase));
            }
        }
        self.integer(0, 7, value.len());
        self.0.extend_from_slice(value);
    }
}
