//! Finds functions and members of structures in the kernel's type information (BTF).
//!
//! The format is described in the kernel's `Documentation/bpf/btf.rst`. A module's BTF is split: it continues the type IDs
//! and the string table of the kernel's own. aya's parser cannot read that, and does not reveal the members of a structure.

#![forbid(unsafe_code)]

const MAGIC: u16 = 0xeb9f;
/// `struct btf_type`.
const TYPE_BYTES: usize = 12;
/// `struct btf_member`.
const MEMBER_BYTES: usize = 12;
const KIND_STRUCT: u32 = 4;
const KIND_FUNCTION: u32 = 12;

/// Why BTF cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BtfError {
    /// It is truncated, or is not BTF.
    #[error("the kernel's BTF is malformed")]
    Malformed,
    /// The size of such a type is unknown, so the types after it cannot be found.
    #[error("the kernel's BTF has a type of the unknown kind {0}")]
    UnknownKind(u32),
}

/// The functions and structures of the kernel or of one module.
pub struct Types<'a> {
    /// The kernel's string table, then the module's.
    strings: [&'a [u8]; 2],
    /// The type ID of each function, and the offset of its name.
    functions: Vec<(u32, u32)>,
    /// The offset of each structure's name, and its members.
    structures: Vec<(u32, &'a [u8])>,
    last_id: u32,
}

impl<'a> Types<'a> {
    /// Reads the BTF of the kernel itself.
    pub fn of_kernel(btf: &'a [u8]) -> Result<Self, BtfError> {
        Self::read(btf, &[], 0)
    }

    /// Reads the BTF of a module of this kernel.
    pub fn of_module(&self, btf: &'a [u8]) -> Result<Self, BtfError> {
        Self::read(btf, self.strings[1], self.last_id)
    }

    fn read(btf: &'a [u8], base_strings: &'a [u8], mut last_id: u32) -> Result<Self, BtfError> {
        if btf.first_chunk() != Some(&MAGIC.to_ne_bytes()) {
            return Err(BtfError::Malformed);
        }
        let mut types = section(btf, 8)?;
        let strings = section(btf, 16)?;
        let (mut functions, mut structures) = (Vec::new(), Vec::new());
        while !types.is_empty() {
            let info = word(types, 4)?;
            let kind = (info >> 24) & 0x7f;
            let members = (info & 0x00ff_ffff) as usize;
            last_id += 1;
            let length = TYPE_BYTES + trailing_bytes(kind, members)?;
            let (own, rest) = types.split_at_checked(length).ok_or(BtfError::Malformed)?;
            match kind {
                KIND_FUNCTION => functions.push((last_id, word(own, 0)?)),
                KIND_STRUCT => structures.push((word(own, 0)?, &own[TYPE_BYTES..])),
                _ => {}
            }
            types = rest;
        }
        Ok(Self {
            strings: [base_strings, strings],
            functions,
            structures,
            last_id,
        })
    }

    /// The type ID of the function with this name.
    pub fn id(&self, name: &str) -> Option<u32> {
        let mut functions = self.functions.iter();
        let found = functions.find(|(_, offset)| self.has_name(*offset, name));
        found.map(|(id, _)| *id)
    }

    /// The offset in bytes of a direct member of a structure. `None` for a bit field, or if structures of that name disagree.
    pub fn member_offset(&self, structure: &str, member: &str) -> Option<u32> {
        let mut found = self
            .structures
            .iter()
            .filter(|(offset, _)| self.has_name(*offset, structure))
            .flat_map(|(_, members)| members.chunks(MEMBER_BYTES))
            .filter(|it| word(it, 0).is_ok_and(|offset| self.has_name(offset, member)));
        let bits = word(found.next()?, 8).ok()?;
        // The top byte is the size of a bit field.
        (bits >> 24 == 0 && found.all(|other| word(other, 8) == Ok(bits))).then_some(bits / 8)
    }

    fn has_name(&self, offset: u32, name: &str) -> bool {
        let [base, own] = self.strings;
        let text = match (offset as usize).checked_sub(base.len()) {
            Some(offset) => own.get(offset..),
            None => base.get(offset as usize..),
        };
        let rest = text.and_then(|text| text.strip_prefix(name.as_bytes()));
        rest.is_some_and(|rest| rest.first() == Some(&0))
    }
}

/// Reads the bytes as the BTF of a kernel and of its module, for the fuzz target.
///
/// # Panics
/// If a function has an ID that so few bytes cannot hold.
#[doc(hidden)]
pub fn fuzz(bytes: &[u8]) {
    let Ok(kernel) = Types::of_kernel(bytes) else {
        return;
    };
    let module = kernel.of_module(bytes);
    for types in module.iter().chain([&kernel]) {
        assert!(types.id("lookup").unwrap_or_default() as usize <= bytes.len());
        assert!(types.member_offset("lookup", "shared") < Some(1 << 21));
    }
}

/// The section whose offset and length are at this position of the header.
fn section(btf: &[u8], position: usize) -> Result<&[u8], BtfError> {
    let header_bytes = word(btf, 4)? as usize;
    let offset = word(btf, position)? as usize;
    let length = word(btf, position + 4)? as usize;
    let body = btf.get(header_bytes..);
    let section = body.and_then(|body| body.get(offset..)?.get(..length));
    section.ok_or(BtfError::Malformed)
}

/// The size of the data that follows a `struct btf_type`.
fn trailing_bytes(kind: u32, members: usize) -> Result<usize, BtfError> {
    Ok(match kind {
        // PTR, FWD, TYPEDEF, VOLATILE, CONST, RESTRICT, FUNC, FLOAT and TYPE_TAG
        2 | 7..=12 | 16 | 18 => 0,
        // INT, VAR and DECL_TAG
        1 | 14 | 17 => 4,
        // ARRAY
        3 => 12,
        // ENUM and FUNC_PROTO
        6 | 13 => 8 * members,
        // STRUCT, UNION, DATASEC and ENUM64
        4 | 5 | 15 | 19 => 12 * members,
        _ => return Err(BtfError::UnknownKind(kind)),
    })
}

fn word(bytes: &[u8], offset: usize) -> Result<u32, BtfError> {
    let word = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    word.map(|it| u32::from_ne_bytes(*it))
        .ok_or(BtfError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INT: [u32; 4] = [0, 1 << 24, 4, 32];
    const STRUCT_OF_TWO: [u32; 9] = [1, 4 << 24 | 2, 8, 1, 1, 0, 8, 1, 32];

    fn function(name_offset: u32) -> [u32; 3] {
        [name_offset, KIND_FUNCTION << 24 | 1, 0]
    }

    fn encode(types: &[&[u32]], strings: &str) -> Vec<u8> {
        let types = types.concat();
        let type_bytes = 4 * types.len() as u32;
        let header = [24, 0, type_bytes, type_bytes, strings.len() as u32];
        let words = header.iter().chain(&types).flat_map(|it| it.to_ne_bytes());
        let start = MAGIC.to_ne_bytes().into_iter().chain([1, 0]);
        start.chain(words).chain(strings.bytes()).collect()
    }

    fn kernel() -> Vec<u8> {
        encode(&[&INT, &STRUCT_OF_TWO, &function(1)], "\0lookup\0shared\0")
    }

    #[test]
    fn a_module_continues_the_ids_and_strings_of_the_kernel() {
        let kernel = kernel();
        let kernel = Types::of_kernel(&kernel).unwrap();
        let module = encode(&[&INT, &function(15), &function(8)], "release\0");
        let module = kernel.of_module(&module).unwrap();
        let names = ["lookup", "look", "release", "shared"];
        assert_eq!(names.map(|it| kernel.id(it)), [Some(3), None, None, None]);
        assert_eq!(
            names.map(|it| module.id(it)),
            [None, None, Some(5), Some(6)]
        );
    }

    #[test]
    fn a_member_is_found_in_its_own_structure() {
        let kernel = kernel();
        let kernel = Types::of_kernel(&kernel).unwrap();
        assert_eq!(kernel.member_offset("lookup", "shared"), Some(4));
        assert_eq!(kernel.member_offset("shared", "lookup"), None);
    }

    #[test]
    fn an_unknown_kind_is_an_error_because_its_size_is_unknown() {
        let btf = encode(&[&[0, 40 << 24, 0], &function(1)], "\0lookup\0");
        let error = Types::of_kernel(&btf).err();
        assert_eq!(error, Some(BtfError::UnknownKind(40)));
    }

    #[test]
    fn the_fuzz_corpus_causes_no_panic() {
        let corpus = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../nodeguard/fuzz/corpus/btf"
        );
        let inputs = Vec::from_iter(std::fs::read_dir(corpus).unwrap());
        assert!(!inputs.is_empty());
        for input in inputs {
            fuzz(&std::fs::read(input.unwrap().path()).unwrap());
        }
    }

    #[test]
    fn truncated_btf_is_rejected_and_no_damaged_byte_causes_a_panic() {
        let intact = kernel();
        for position in 0..intact.len() {
            assert!(Types::of_kernel(&intact[..position]).is_err());
            for byte in 0..=u8::MAX {
                let mut damaged = intact.clone();
                damaged[position] = byte;
                fuzz(&damaged);
            }
        }
    }
}
