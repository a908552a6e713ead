//! What the kernel lacks that pods need. Nothing is loaded or made to find out: a look into lists that the kernel and
//! its package keep.

use std::fs;

use nix::sys::utsname::uname;

use super::super::tree::Tree;

/// A part of the kernel, in words, and a function of it that shows that it is built in.
struct Part {
    module: &'static str,
    symbol: &'static str,
    purpose: &'static str,
}

const NEEDED: [Part; 5] = [
    Part {
        module: "overlay",
        symbol: "ovl_fill_super",
        purpose: "overlayfs, which containers need",
    },
    Part {
        module: "br_netfilter",
        symbol: "br_nf_pre_routing",
        purpose: "br_netfilter, which Services need",
    },
    Part {
        module: "vxlan",
        symbol: "vxlan_xmit",
        purpose: "vxlan, which the pod network needs",
    },
    Part {
        module: "nf_tables",
        symbol: "nf_tables_newtable",
        purpose: "nf_tables, which the node guard and iptables need",
    },
    Part {
        module: "nf_conntrack",
        symbol: "nf_conntrack_in",
        purpose: "connection tracking, which Services need",
    },
];

/// The module has a version, so it is in /sys/module even if it is built in.
pub(super) fn has_wireguard(tree: &Tree) -> bool {
    let text = |path: &str| {
        tree.at(path)
            .ok()
            .and_then(|it| fs::read_to_string(it).ok())
            .unwrap_or_default()
    };
    let release = text("/proc/sys/kernel/osrelease");
    is_loaded(tree, "wireguard")
        || text("/proc/sys/kernel/modules_disabled").trim() != "1"
            && names(
                &text(&format!("/lib/modules/{}/modules.dep", release.trim())),
                "wireguard",
            )
}

pub(super) fn lacks(tree: &Tree) -> Vec<String> {
    let mut missing: Vec<&Part> = NEEDED
        .iter()
        .filter(|it| !is_loaded(tree, it.module))
        .collect();
    let release = uname().map(|it| it.release().to_string_lossy().into_owned());
    if let Ok(release) = release {
        for list in ["modules.builtin", "modules.dep"] {
            let list = tree.at(&format!("/lib/modules/{release}/{list}"));
            let list = list.ok().and_then(|it| fs::read_to_string(it).ok());
            let list = list.unwrap_or_default();
            missing.retain(|it| !names(&list, it.module));
        }
    }
    // A kernel without a package of modules. This list has megabytes, so it is the last one.
    if !missing.is_empty() {
        let symbols = tree.at("/proc/kallsyms").map(fs::read_to_string);
        let symbols = symbols.ok().and_then(Result::ok).unwrap_or_default();
        missing.retain(|it| {
            let is_there = |end| symbols.contains(&format!(" {}{end}", it.symbol));
            !(is_there('\n') || is_there('\t'))
        });
    }
    missing.iter().map(|it| it.purpose.to_owned()).collect()
}

fn is_loaded(tree: &Tree, module: &str) -> bool {
    let place = tree.at(&format!("/sys/module/{module}"));
    place.is_ok_and(|it| it.exists())
}

/// Whether a list of modules has this one, compressed or not: `kernel/fs/overlayfs/overlay.ko.xz:`.
fn names(list: &str, module: &str) -> bool {
    let file = format!("/{module}.ko");
    let mut paths = list.lines().filter_map(|it| it.split(':').next());
    paths.any(|path| {
        path.rsplit_once(&file)
            .is_some_and(|(_, ending)| matches!(ending, "" | ".xz" | ".zst" | ".gz"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_counts_where_it_is_listed_and_not_where_another_needs_it() {
        let list = "kernel/fs/overlayfs/overlay.ko.xz: \n\
                    kernel/drivers/net/vxlan/vxlan.ko: kernel/net/ipv4/udp_tunnel.ko\n\
                    kernel/a.ko: kernel/net/bridge/br_netfilter.ko\n";
        assert!(names(list, "overlay") && names(list, "vxlan"));
        assert!(!names(list, "br_netfilter") && !names(list, "udp_tunnel"));
    }

    #[test]
    fn a_host_that_lists_nothing_lacks_everything() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(lacks(&Tree::new(folder.path())).len(), NEEDED.len());
        fs::create_dir_all(folder.path().join("sys/module/overlay")).unwrap();
        fs::create_dir_all(folder.path().join("proc")).unwrap();
        let symbols =
            "0000000000000000 t vxlan_xmit\t[vxlan]\n0000000000000000 T nf_tables_newtable\n";
        fs::write(folder.path().join("proc/kallsyms"), symbols).unwrap();
        let lacks = lacks(&Tree::new(folder.path()));
        assert_eq!(lacks.len(), 2, "{lacks:?}");
    }
}
