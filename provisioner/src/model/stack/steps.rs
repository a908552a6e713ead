//! Which version may follow another one on a running cluster. Looked up in 2026.

use super::{at, numbers};

/// Why Kubernetes cannot go from one minor release to another; `None`: it can.
#[must_use]
pub fn kubernetes(from: u16, to: u16) -> Option<String> {
    if to > from + 1 {
        return Some(format!(
            "an upgrade from 1.{from} to 1.{to} skips a minor version, which API servers do not \
             support: upgrade to 1.{} first",
            from + 1
        ));
    }
    (to < from).then(|| {
        format!(
            "cannot downgrade from 1.{from} to 1.{to}, which may not read the newer data: to \
             roll back, restore a backup from before the upgrade (`backup create --pre-change`, then `restore`)"
        )
    })
}

/// Why etcd cannot go from one version to another; `None`: it can.
#[must_use]
pub fn etcd(from: &str, to: &str) -> Option<String> {
    let (old, new) = (numbers(from)?, numbers(to)?);
    if (new.major, new.minor) < (old.major, old.minor) {
        return Some(format!(
            "cannot downgrade: {to} cannot read the data of {from}"
        ));
    }
    if new.minor > old.minor + 1 {
        let next = old.minor + 1;
        return Some(format!(
            "an upgrade from {from} to {to} skips a minor version: upgrade to {}.{next} first",
            old.major
        ));
    }
    // https://etcd.io/blog/2025/zombie_members_upgrade/
    if new.minor == 6 && old < at(3, 5, 26) {
        return Some(format!(
            "an upgrade from {from} to {to} can bring back removed members: upgrade to 3.5.26 or \
             a newer 3.5 first"
        ));
    }
    None
}

/// Whether this etcd restores snapshots with a revision bump, without which controllers keep stale caches.
#[must_use]
pub fn etcd_restores(version: &str) -> bool {
    let too_old = |it| it < at(3, 4, 27) || (at(3, 5, 0)..at(3, 5, 10)).contains(&it);
    !numbers(version).is_some_and(too_old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_go_up_one_by_one_and_past_no_known_trap() {
        assert_eq!(kubernetes(20, 20), None);
        assert_eq!(kubernetes(20, 21), None);
        assert!(kubernetes(20, 22).unwrap().contains("1.21 first"));
        assert!(kubernetes(21, 20).unwrap().contains("backup"));
        for (from, to) in [
            ("3.4.23", "3.5.30"),
            ("3.5.26", "3.6.1"),
            ("3.5.30", "3.5.21"),
        ] {
            assert_eq!(etcd(from, to), None, "{from} {to}");
        }
        for (from, to) in [
            ("3.5.30", "3.4.23"),
            ("3.4.23", "3.6.1"),
            ("3.5.21", "3.6.1"),
        ] {
            assert!(etcd(from, to).is_some(), "{from} {to}");
        }
    }
}
