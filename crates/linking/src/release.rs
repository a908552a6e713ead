//! The release of a binary, declared in an ELF note. `readelf --notes BINARY` prints its number as the note's type.
//!
//! The provisioner reads the note, because it can neither run a bundle's binaries nor trust their version.

/// The note's owner.
pub const OWNER: &[u8] = b"Gatehouse";

/// Counts the releases. Raise it in the first commit after a release.
pub const NUMBER: u32 = 2;

/// The provisioner of 0.3.0 switches off each feature whose name it does not find here. A platform that is rolled back to it may
/// have clusters with these binaries.
const FEATURES: &[u8] = b"default-deny\0network-policy\0edge-role\0deny-list\0mutual-tls\0http3\0postgres\0tcp-ports\0name-server\0\
    oidc\0platform\0volume-snapshots\0egress-proxy\0generation\0unbind\0replication\0ingress-guard\0secrets-serial\0login-options\0\
    tokens\0host-zones";

/// An ELF note whose type is [`NUMBER`].
#[repr(C)]
pub struct Note {
    owner_bytes: u32,
    descriptor_bytes: u32,
    kind: u32,
    owner: [u8; 12],
    descriptor: [u8; 256],
}

impl Note {
    /// The note of this release.
    pub const CURRENT: Self = Self {
        owner_bytes: OWNER.len() as u32 + 1,
        descriptor_bytes: 256,
        kind: NUMBER,
        owner: padded(OWNER),
        descriptor: padded(FEATURES),
    };
}

const fn padded<const BYTES: usize>(text: &[u8]) -> [u8; BYTES] {
    let mut buffer = [0; BYTES];
    buffer.split_at_mut(text.len()).0.copy_from_slice(text);
    buffer
}

/// Puts [`Note::CURRENT`] into a binary. Use it in its `main.rs`.
#[macro_export]
macro_rules! declare_release {
    () => {
        // SAFETY: the section is read-only data that no code runs or writes, and `Note` has the layout of an ELF note.
        #[unsafe(link_section = ".note.gatehouse")]
        #[used]
        static RELEASE: $crate::release::Note = $crate::release::Note::CURRENT;
    };
}
