//! Who has rights to a file by its access control list (acl(5)).
//!
//! A file with such a list shows its mask where the group's bits usually stand. systemd hands credentials over like this:
//! root owns them, the list names the service's user, and the mode looks as if a group could read them.

use std::fs::File;

const ATTRIBUTE: &str = "system.posix_acl_access";
/// More than any list that a person writes; a longer one is taken for open.
const LONGEST: usize = 4096;
/// Of the attribute's form (linux/posix_acl_xattr.h): a number, then entries of two short and one long.
const VERSION: [u8; 4] = [2, 0, 0, 0];
const ENTRY: usize = 8;

const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const MASK: u16 = 0x10;

/// Whether others than these users have any rights to an open file of this mode.
pub(super) fn is_open_to_others(file: &File, mode: u32, users: &[u32]) -> bool {
    // Without rights for a group there is no list that gives any.
    if mode & 0o070 == 0 {
        return mode & 0o007 != 0;
    }
    let mut list = [0; LONGEST];
    match rustix::fs::fgetxattr(file, ATTRIBUTE, &mut list) {
        Ok(length) => gives_others(&list[..length], users).unwrap_or(true),
        // There is none, or the file system knows none.
        Err(_) => true,
    }
}

/// `None` if this is no list.
fn gives_others(list: &[u8], users: &[u32]) -> Option<bool> {
    let (entries, rest) = list.strip_prefix(&VERSION)?.as_chunks::<ENTRY>();
    if !rest.is_empty() || entries.is_empty() {
        return None;
    }
    Some(
        entries
            .iter()
            .any(|&[tag, tag2, rights, rights2, id @ ..]| {
                let has_rights = u16::from_le_bytes([rights, rights2]) != 0;
                match u16::from_le_bytes([tag, tag2]) {
                    // The mask gives nothing, it only takes.
                    OWNER | MASK => false,
                    USER => has_rights && !users.contains(&u32::from_le_bytes(id)),
                    _ => has_rights,
                }
            }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    const GROUP: u16 = 0x04;
    const NAMED_GROUP: u16 = 0x08;
    const OTHERS: u16 = 0x20;
    const NOBODY: u32 = u32::MAX;

    fn list(entries: &[(u16, u16, u32)]) -> Vec<u8> {
        let mut list = VERSION.to_vec();
        for (tag, rights, id) in entries {
            list.extend(tag.to_le_bytes());
            list.extend(rights.to_le_bytes());
            list.extend(id.to_le_bytes());
        }
        list
    }

    /// As systemd writes it for a service of user 990, with more.
    fn credential(more: &[(u16, u16, u32)]) -> Vec<u8> {
        let own = [(OWNER, 4, NOBODY), (USER, 4, 990), (GROUP, 0, NOBODY)];
        let end = [(MASK, 4, NOBODY), (OTHERS, 0, NOBODY)];
        list(&[&own[..], more, &end].concat())
    }

    #[test]
    fn a_list_that_names_nobody_else_keeps_a_secret() {
        assert_eq!(gives_others(&credential(&[]), &[0, 990]), Some(false));
        assert_eq!(gives_others(&credential(&[]), &[0, 991]), Some(true));
        for more in [(USER, 4, 991), (NAMED_GROUP, 4, 5), (OTHERS, 4, NOBODY)] {
            assert_eq!(
                gives_others(&credential(&[more]), &[0, 990]),
                Some(true),
                "{more:?}"
            );
        }
        let readable = list(&[(OWNER, 4, NOBODY), (GROUP, 4, NOBODY), (MASK, 4, NOBODY)]);
        assert_eq!(gives_others(&readable, &[0, 990]), Some(true));
        for broken in [
            &[][..],
            &VERSION,
            &credential(&[])[1..],
            &credential(&[])[..9],
        ] {
            assert_eq!(gives_others(broken, &[0, 990]), None, "{broken:?}");
        }
    }

    #[test]
    fn the_mode_of_a_file_with_a_list_does_not_tell_on_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        std::fs::write(&path, "s").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o440)).unwrap();
        let file = File::open(&path).unwrap();
        assert!(is_open_to_others(&file, 0o440, &[0, 990]));
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::fsetxattr(&file, ATTRIBUTE, &credential(&[]), flags).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o440);
        assert!(!is_open_to_others(&file, 0o440, &[0, 990]));
        assert!(is_open_to_others(&file, 0o440, &[0]));
    }
}
