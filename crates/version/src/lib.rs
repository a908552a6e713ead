//! The text of `--version`.
//!
//! This is a macro for `main.rs`, so that a new commit recompiles only that file. A build script would recompile the
//! package's library too.

#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use proc_macro::TokenStream;

/// Expands to a string such as `0.2.0 (1fffec2e12ab)`, or `0.2.0 (unknown commit)`. Uncommitted changes are not shown.
#[proc_macro]
pub fn with_commit(_: TokenStream) -> TokenStream {
    let package = env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it");
    let root = Path::new(&package).join("..");
    // `git archive` writes the commit into this file; see .gitattributes.
    let exported = fs::read_to_string(root.join("crates/version/commit")).ok();
    let commit = exported
        .filter(|it| !it.starts_with('$'))
        .or_else(|| rev_parse(&root, &["--verify", "HEAD"]));
    let commit = commit.as_deref().and_then(|it| it.get(..12));
    let version = format!(
        "{} ({})",
        env!("CARGO_PKG_VERSION"),
        commit.unwrap_or("unknown commit")
    );
    // Cargo rebuilds a crate when a file that it includes changes. Unused constants are not in the binary.
    let includes: String = inputs(&root)
        .map(|file| format!("const _: &[u8] = include_bytes!({file:?});"))
        .collect();
    format!("{{ {includes} {version:?} }}")
        .parse()
        .expect("both parts are escaped")
}

/// The files that change with the commit. The reflog covers a branch whose ref is packed.
fn inputs(root: &Path) -> impl Iterator<Item = PathBuf> {
    ["HEAD", "logs/HEAD", "reftable/tables.list"]
        .map(str::to_owned)
        .into_iter()
        .chain(rev_parse(root, &["--symbolic-full-name", "HEAD"]))
        .filter_map(|name| rev_parse(root, &["--git-path", &name]))
        .chain(["crates/version/commit".to_owned()])
        .map(|path| root.join(path))
        .filter(|path| path.is_file() && path.to_str().is_some())
}

/// `None` without git or a repository. `--git-dir` keeps git from finding a repository that merely contains the source.
fn rev_parse(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(["--git-dir=.git", "rev-parse"])
        .args(arguments)
        .current_dir(root)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
