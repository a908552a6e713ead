//! Finds functions in the kernel's type information (BTF).
//!
//! The format is described in the kernel's `Documentation/bpf/btf.rst`. A module's BTF is split: it continues the type IDs
//! and the string table of the kernel's own. aya's parser cannot read that, and builds every type where three IDs are needed.

const MAGIC: u16 = 0xeb9f;
/// `struct btf_type`.
const TYPE_BYTES: usize = 12;
const KIND_FUNCTION: u32 = 12;

/// Why BTF cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BtfError {
    #[error("the kernel's BTF is malformed")]
    Malformed,
    #[error("the kernel's BTF has a type of the unknown kind {0}")]
    UnknownKind(u32),
}

/// The functions of the kernel or of one module.
pub(super) struct Functions<'a> {
    /// The kernel's string table, then the module's.
    strings: [&'a [u8]; 2],
    /// The type ID of each function, and the offset of its name.
    functions: Vec<(u32, u32)>,
    last_id: u32,
}

impl<'a> Functions<'a> {
    /// Reads the BTF of the kernel itself.
    pub(super) fn of_kernel(btf: &'a [u8]) -> Result<Self, BtfError> {
        Self::read(btf, &[], 0)
    }

    /// Reads the BTF of a module of this kernel.
    pub(super) fn of_module(&self, btf: &'a [u8]) -> Result<Self, BtfError> {
        Self::read(btf, self.strings[1], self.last_id)
    }

    fn read(btf: &'a [u8], base_strings: &'a [u8], mut last_id: u32) -> Result<Self, BtfError> {
        if btf.first_chunk() != Some(&MAGIC.to_ne_bytes()) {
            return Err(BtfError::Malformed);
        }
        let mut types = section(btf, 8)?;
        let strings = section(btf, 16)?;
        let mut functions = Vec::new();
        while !types.is_empty() {
            let info = word(types, 4)?;
            let kind = (info >> 24) & 0x7f;
            let members = (info & 0x00ff_ffff) as usize;
            last_id += 1;
            if kind == KIND_FUNCTION {
                functions.push((last_id, word(types, 0)?));
            }
            let length = TYPE_BYTES + trailing_bytes(kind, members)?;
            types = types.get(length..).ok_or(BtfError::Malformed)?;
        }
        Ok(Self {
            strings: [base_strings, strings],
            functions,
            last_id,
        })
    }

    /// The type ID of the function with this name.
    pub(super) fn id(&self, name: &str) -> Option<u32> {
        let [base, own] = self.strings;
        let has_name = |offset: usize| {
            let text = match offset.checked_sub(base.len()) {
                Some(offset) => own.get(offset..),
                None => base.get(offset..),
            };
            let rest = text.and_then(|text| text.strip_prefix(name.as_bytes()));
            rest.is_some_and(|rest| rest.first() == Some(&0))
        };
        let mut functions = self.functions.iter();
        let found = functions.find(|(_, offset)| has_name(*offset as usize));
        found.map(|(id, _)| *id)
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
    const STRUCT_OF_TWO: [u32; 9] = [0, 4 << 24 | 2, 8, 0, 1, 0, 0, 1, 32];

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
        let kernel = Functions::of_kernel(&kernel).unwrap();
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
    fn an_unknown_kind_is_an_error_because_its_size_is_unknown() {
        let btf = encode(&[&[0, 40 << 24, 0], &function(1)], "\0lookup\0");
        let error = Functions::of_kernel(&btf).err();
        assert_eq!(error, Some(BtfError::UnknownKind(40)));
    }

    #[test]
    fn the_fuzz_corpus_causes_no_panic() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/btf");
        let inputs = Vec::from_iter(std::fs::read_dir(corpus).unwrap());
        assert!(!inputs.is_empty());
        for input in inputs {
            crate::bpf::fuzz::btf(&std::fs::read(input.unwrap().path()).unwrap());
        }
    }

    #[test]
    fn truncated_btf_is_rejected_and_no_damaged_byte_causes_a_panic() {
        let intact = kernel();
        for position in 0..intact.len() {
            assert!(Functions::of_kernel(&intact[..position]).is_err());
            for byte in 0..=u8::MAX {
                let mut damaged = intact.clone();
                damaged[position] = byte;
                crate::bpf::fuzz::btf(&damaged);
            }
        }
    }
}
