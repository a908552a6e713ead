//! What a bundle's binaries need from a host in order to start, according to their ELF headers.

use std::collections::BTreeMap;
use std::io::{Read, Seek};

use config::cluster::Version;
use object::elf::{self, FileHeader64};
use object::read::elf::{FileHeader as _, ProgramHeader as _};
use object::{Endianness, ReadCache};

use super::{Bundle, Item};
use crate::model::stack;

/// The needs of a dynamically linked binary.
#[derive(Debug)]
pub(crate) struct Linkage {
    /// The path of its dynamic loader.
    pub interpreter: String,
    /// The shared libraries that must be in the system's directories.
    pub libraries: Vec<String>,
    /// The oldest glibc that has all its symbols.
    pub glibc: Option<Version>,
}

impl Bundle {
    /// The dynamically linked items, by name. [`Bundle::verify`] reports those that cannot be read.
    pub(crate) fn linkage(&self) -> BTreeMap<String, Linkage> {
        let read = |item: &Item| Linkage::read(self.reader(item).ok()?).ok()?;
        let items = self.items.iter().filter(|it| it.is_program());
        items
            .filter_map(|it| Some((it.name.clone(), read(it)?)))
            .collect()
    }
}

impl Linkage {
    /// `None` for a static binary.
    fn read(binary: impl Read + Seek) -> object::Result<Option<Self>> {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let data = &ReadCache::new(binary);
        let header = FileHeader64::<Endianness>::parse(data)?;
        let endian = header.endian()?;
        let mut segments = header.program_headers(endian, data)?.iter();
        let Some(interpreter) = segments.find_map(|it| it.interpreter(endian, data).transpose())
        else {
            return Ok(None);
        };
        let sections = header.sections(endian, data)?;
        let dynamic = sections.dynamic_table(endian, data)?;
        let mut libraries = Vec::new();
        // With a search path of its own, a binary may find its libraries anywhere.
        if !dynamic
            .iter()
            .any(|it| matches!(it.tag, elf::DT_RPATH | elf::DT_RUNPATH))
        {
            for entry in dynamic.iter().filter(|it| it.tag == elf::DT_NEEDED) {
                libraries.push(text(dynamic.string(entry)?));
            }
        }
        let mut glibc = None;
        if let Some((mut files, link)) = sections.gnu_verneed(endian, data)? {
            let strings = sections.strings(endian, data, link)?;
            while let Some((_, mut versions)) = files.next()? {
                while let Some(version) = versions.next()? {
                    if !version.vna_flags.get(endian).contains(elf::VER_FLG_WEAK) {
                        let name = text(version.name(endian, strings)?);
                        glibc = glibc.max(name.strip_prefix("GLIBC_").and_then(stack::numbers));
                    }
                }
            }
        }
        Ok(Some(Self {
            interpreter: text(interpreter?),
            libraries,
            glibc,
        }))
    }
}
