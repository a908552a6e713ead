//! What is read of a folder, and what is passed over: said of all but what nobody means to be read.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The YAML files of a folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct YamlFiles {
    /// To be read, by name.
    pub files: Vec<PathBuf>,
    /// Not to be read, by name.
    pub ignored: Vec<Ignored>,
}

/// Something in a folder that is not read, though somebody may think so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ignored {
    /// What is not read.
    pub path: PathBuf,
    /// Why not.
    pub why: String,
}

impl fmt::Display for Ignored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ignored: {}", self.path.display(), self.why)
    }
}

/// The `*.yaml` and `*.yml` of a folder, and what else there is. Of two that differ in the ending
/// alone the `.yaml` is read: the other is a leftover.
///
/// # Errors
/// The folder cannot be read.
pub fn yaml_files(folder: &Path) -> io::Result<YamlFiles> {
    let mut found = YamlFiles::default();
    let mut by_stem: BTreeMap<PathBuf, Vec<(usize, PathBuf)>> = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if is_nobodys(&path) {
            continue;
        }
        if let Some(rank) = yaml_ending(&path) {
            let files = by_stem.entry(path.with_extension("")).or_default();
            files.push((rank, path));
        } else {
            let why = if path.is_dir() {
                "subdirectories are not read"
            } else {
                "its name does not end with .yaml"
            };
            found.ignored.push(Ignored {
                path,
                why: why.to_owned(),
            });
        }
    }
    for mut files in by_stem.into_values() {
        files.sort();
        let mut files = files.into_iter().map(|(_, path)| path);
        let Some(first) = files.next() else {
            continue;
        };
        found.ignored.extend(files.map(|path| {
            let why = format!("{} is read instead", first.display());
            Ignored { path, why }
        }));
        found.files.push(first);
    }
    found.files.sort();
    found.ignored.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(found)
}

/// Whether nobody means a file to be read: hidden ones (the `..data` of a Kubernetes mount, which the
/// files beside it point through, is one), copies that editors and packages leave behind, and what is
/// there to be read by people.
#[must_use]
pub fn is_nobodys(path: &Path) -> bool {
    const ENDINGS: [&str; 19] = [
        "~",
        ".bak",
        ".orig",
        ".rej",
        ".swp",
        ".swo",
        ".swx",
        ".tmp",
        ".temp",
        ".new",
        ".partial",
        ".old",
        ".save",
        ".dpkg-old",
        ".dpkg-new",
        ".dpkg-dist",
        ".rpmsave",
        ".rpmnew",
        "___",
    ];
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_left = name.starts_with('#')
        || ENDINGS.iter().any(|ending| name.ends_with(ending))
        || name == "README"
        || name.starts_with("README.")
        // vim makes a file called 4913 to see whether it may.
        || name.bytes().all(|byte| byte.is_ascii_digit());
    // A folder may be called after a host, and there are hosts in `.new`.
    name.starts_with('.') || is_left && !path.is_dir()
}

/// The place of an ending among those of YAML, the usual one first.
fn yaml_ending(path: &Path) -> Option<usize> {
    let ending = path.extension()?.to_str()?;
    let exact = ["yaml", "yml"].iter().position(|it| *it == ending);
    let otherwise = || {
        let known = |it: &&str| it.eq_ignore_ascii_case(ending);
        ["yaml", "yml"].iter().position(known).map(|at| at + 2)
    };
    exact.or_else(otherwise)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(paths: impl IntoIterator<Item = PathBuf>) -> Vec<String> {
        let name = |path: PathBuf| path.file_name().unwrap().to_string_lossy().into_owned();
        paths.into_iter().map(name).collect()
    }

    #[test]
    fn what_is_yaml_by_either_ending_is_read_and_the_rest_is_named() {
        let folder = tempfile::tempdir().unwrap();
        for name in [
            "b.yaml",
            "a.yml",
            "c.YAML",
            ".d.yaml",
            "README",
            "e.yaml.txt",
            "f.json",
            "g.yaml",
            "g.yml",
            "h.yaml~",
            "h.yaml.bak",
            "i.yaml.dpkg-dist",
            "#j.yaml#",
            "4913",
            "k",
        ] {
            fs::write(folder.path().join(name), "").unwrap();
        }
        fs::create_dir(folder.path().join("more")).unwrap();
        let found = yaml_files(folder.path()).unwrap();
        assert_eq!(names(found.files), ["a.yml", "b.yaml", "c.YAML", "g.yaml"]);
        let told: Vec<String> = found.ignored.iter().map(ToString::to_string).collect();
        let ignored = names(found.ignored.into_iter().map(|it| it.path));
        assert_eq!(ignored, ["e.yaml.txt", "f.json", "g.yml", "k", "more"]);
        assert!(told[2].ends_with("g.yaml is read instead"), "{told:?}");
        assert!(told[4].contains("subdirectories are not read"), "{told:?}");
    }

    #[test]
    fn a_folder_that_is_not_there_is_an_error() {
        yaml_files(Path::new("/nowhere")).unwrap_err();
    }
}
