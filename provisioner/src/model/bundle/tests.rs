mod releases;

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use proptest::prelude::*;

use super::*;
use crate::model::render::ingress::template;
use crate::phases::addons::{self, Manifest};

/// A folder for one test, with releases to fill in.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.at(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    /// etcd, a CNI plugin and an image, as somebody has them who unpacked releases.
    fn with_releases() -> Self {
        let folder = Self::new();
        folder.write("releases/etcd/v3.5.30/etcd", elf(62));
        folder.write("releases/etcd/v3.5.30/README.md", "# etcd");
        folder.write("releases/etcd/LICENSE", "Apache-2.0\n");
        folder.write("releases/cni/1.1.1/cni/bridge", "#!/bin/sh\n");
        folder.write(
            "releases/cni/1.1.1/LICENSE.txt",
            "SPDX-License-Identifier: MIT\n\nMIT\n",
        );
        let image =
            saved(r#"[{"Config":"c","RepoTags":["registry.k8s.io/pause:3.2"],"Layers":[]}]"#);
        folder.write("releases/pause/3.2/images/pause.tar", image);
        folder.write("releases/pause/3.2/licence", "Apache-2.0");
        folder
    }

    fn refused(&self) -> String {
        let error = create(&self.at("releases"), &self.at("bundle.tar")).unwrap_err();
        assert!(!self.at("bundle.tar").exists());
        error.to_string()
    }
}

#[test]
fn an_f5_image_without_a_template_is_refused_with_the_remedy() {
    let folder = Folder::with_releases();
    let image = saved(r#"[{"Config":"c","RepoTags":["nginx/nginx-ingress:9"],"Layers":[]}]"#);
    folder.write("releases/nginx-ingress/9.0.0/images/ingress-f5.tar", image);
    folder.write("releases/nginx-ingress/LICENSE", "Apache-2.0");
    create(&folder.at("releases"), &folder.at("bundle.tar")).unwrap();
    let manifest = Manifest {
        name: "F5",
        objects: vec![serde_json::json!({"data": {template::FILE: ""}})],
    };
    let bundle = Bundle::open(&folder.at("bundle.tar")).unwrap();
    let error = addons::complete(&manifest, &bundle)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("has no /nginx.ingress.tmpl") && error.contains("bundle list"),
        "{error}"
    );
}

fn elf(machine: u8) -> Vec<u8> {
    let mut bytes = b"\x7fELF\x02\x01\x01".to_vec();
    bytes.resize(3000, 7);
    bytes[18..20].copy_from_slice(&[machine, 0]);
    bytes
}

fn tar_of(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, name, *content).unwrap();
    }
    tar.into_inner().unwrap()
}

/// An image as `docker save` writes it.
fn saved(manifest: &str) -> Vec<u8> {
    tar_of(&[("c", b"{}"), ("manifest.json", manifest.as_bytes())])
}

fn problems(path: &Path) -> Vec<String> {
    let bundle = Bundle::open(path).unwrap();
    bundle.verify().iter().map(Problem::to_string).collect()
}

fn manifest_of(items: &str) -> String {
    format!(r#"{{"format": 1, "items": [{items}]}}"#)
}

fn item(name: &str) -> String {
    let sha256 = "0".repeat(64);
    format!(
        r#"{{"name": {name:?}, "component": "etcd", "version": "3.5.30", "licence": "Apache-2.0", "bytes": 1,
            "sha256": "{sha256}"}}"#
    )
}

#[test]
fn releases_become_a_tar_and_a_folder_that_say_the_same() {
    let folder = Folder::with_releases();
    for output in ["bundle.tar", "bundle"] {
        let created = create(&folder.at("releases"), &folder.at(output)).unwrap();
        let left_out: Vec<_> = created.left_out.iter().map(|it| it.path.as_str()).collect();
        assert_eq!(left_out, ["etcd/v3.5.30/README.md"]);
        let bundle = Bundle::open(&folder.at(output)).unwrap();
        assert_eq!(bundle.items(), created.items);
        assert_eq!(bundle.verify(), []);
        let names: Vec<_> = bundle.items().iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["cni/bridge", "etcd", "images/pause.tar"]);
        let etcd = bundle.item("etcd").unwrap();
        assert_eq!(
            (etcd.version.as_str(), etcd.licence.as_str()),
            ("3.5.30", "Apache-2.0")
        );
        assert_eq!(etcd.architecture.as_deref(), Some("x86_64"));
        assert_eq!(bundle.item("cni/bridge").unwrap().licence, "MIT");
        assert_eq!(bundle.item("cni"), None);
        let versions = bundle.versions();
        assert_eq!(versions["pause"], "3.2");
        assert_eq!(versions.len(), 3);
        let reference = "registry.k8s.io/pause:3.2".to_owned();
        assert_eq!(
            bundle.images(),
            [("images/pause.tar".to_owned(), reference)].into()
        );
        // Two at a time: each has its own place in the tar.
        let mut readers = [bundle.reader(etcd).unwrap(), bundle.reader(etcd).unwrap()];
        for reader in &mut readers {
            reader.read_exact(&mut [0; 100]).unwrap();
        }
        for mut reader in readers {
            let mut rest = Vec::new();
            reader.read_to_end(&mut rest).unwrap();
            assert_eq!(rest, elf(62)[100..]);
        }
    }
    let mode = |name| fs::metadata(folder.at(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(
        (mode("bundle/etcd"), mode("bundle/images/pause.tar")),
        (0o755, 0o644)
    );
}

#[test]
fn the_same_releases_give_the_same_bytes() {
    let folder = Folder::with_releases();
    create(&folder.at("releases"), &folder.at("one.tar")).unwrap();
    let etcd = folder.at("releases/etcd/v3.5.30/etcd");
    fs::set_permissions(&etcd, fs::Permissions::from_mode(0o777)).unwrap();
    let long_ago = std::time::SystemTime::UNIX_EPOCH;
    File::open(&etcd).unwrap().set_modified(long_ago).unwrap();
    create(&folder.at("releases"), &folder.at("other.tar")).unwrap();
    let bytes = |name| fs::read(folder.at(name)).unwrap();
    assert!(bytes("one.tar") == bytes("other.tar"));
}

#[test]
fn every_damaged_item_is_named() {
    let folder = Folder::with_releases();
    create(&folder.at("releases"), &folder.at("bundle")).unwrap();
    folder.write("bundle/etcd", elf(63));
    folder.write("bundle/images/pause.tar", "short");
    fs::remove_file(folder.at("bundle/cni/bridge")).unwrap();
    symlink("/bin/sh", folder.at("bundle/cni/bridge")).unwrap();
    folder.write("bundle/notes", "mine");
    let found = problems(&folder.at("bundle"));
    assert_eq!(found.len(), 4, "{found:?}");
    for (found, expected) in found.iter().zip([
        "cni/bridge is a link",
        "etcd has the SHA-256 ",
        "images/pause.tar has 5 bytes, not ",
        "notes is not in the manifest",
    ]) {
        assert!(found.starts_with(expected), "{found}");
    }
    fs::remove_file(folder.at("bundle/etcd")).unwrap();
    assert_eq!(problems(&folder.at("bundle"))[1], "etcd is missing");
}

#[test]
fn a_folder_that_is_a_link_is_not_looked_into() {
    let folder = Folder::with_releases();
    create(&folder.at("releases"), &folder.at("bundle")).unwrap();
    fs::rename(folder.at("bundle/cni"), folder.at("elsewhere")).unwrap();
    symlink(folder.at("elsewhere"), folder.at("bundle/cni")).unwrap();
    let found = problems(&folder.at("bundle"));
    assert_eq!(
        found,
        ["cni/bridge is missing", "cni is not in the manifest"]
    );
}

#[test]
fn a_tar_that_was_cut_off_names_what_it_lacks() {
    let folder = Folder::with_releases();
    create(&folder.at("releases"), &folder.at("bundle.tar")).unwrap();
    let whole = fs::read(folder.at("bundle.tar")).unwrap();
    let etcd = whole.windows(4).position(|it| it == b"\x7fELF").unwrap();
    let cut = folder.write("cut.tar", &whole[..etcd + 1000]);
    let found = problems(&cut);
    assert_eq!(found[0], "etcd is missing");
    assert_eq!(found[1], "images/pause.tar is missing");
    assert!(
        found[2].ends_with("it is truncated in the middle of etcd"),
        "{found:?}"
    );
}

#[test]
fn what_is_no_tar_is_not_quoted() {
    let folder = Folder::new();
    let text = folder.write("notes", "root:x:0:0:\n".repeat(100));
    let error = Bundle::open(&text).unwrap_err().to_string();
    assert!(
        error.ends_with("notes: is not a tar archive: a header is corrupt"),
        "{error}"
    );
    let empty = folder.write("empty", "");
    let error = Bundle::open(&empty).unwrap_err().to_string();
    assert!(error.contains("contains no bundle.json"), "{error}");
}

#[test]
fn a_tar_cannot_make_us_read_more_headers_than_we_want() {
    let folder = Folder::new();
    let mut long = tar::Header::new_gnu();
    long.set_entry_type(tar::EntryType::GNULongName);
    long.set_size(20 * 1024 * 1024);
    let mut tar = tar::Builder::new(Vec::new());
    let name = vec![b'a'; 20 * 1024 * 1024];
    tar.append_data(&mut long, "././@LongLink", name.as_slice())
        .unwrap();
    let path = folder.write("long.tar", tar.into_inner().unwrap());
    let error = Bundle::open(&path).unwrap_err().to_string();
    assert!(error.contains("names that are too long"), "{error}");
}

#[test]
fn a_tar_that_people_pack_is_read_as_well() {
    let folder = Folder::with_releases();
    create(&folder.at("releases"), &folder.at("bundle")).unwrap();
    for format in ["gnu", "pax", "ustar"] {
        let tar = folder.at(&format!("{format}.tar"));
        let packed = std::process::Command::new("tar")
            .args(["--format", format, "-cf"])
            .arg(&tar)
            .arg("-C")
            .arg(folder.at("bundle"))
            .arg(".")
            .status()
            .unwrap();
        assert!(packed.success());
        assert_eq!(problems(&tar), [""; 0]);
    }
    let packed = std::process::Command::new("gzip")
        .arg(folder.at("gnu.tar"))
        .status()
        .unwrap();
    assert!(packed.success());
    let error = Bundle::open(&folder.at("gnu.tar.gz"))
        .unwrap_err()
        .to_string();
    assert!(
        error.ends_with("gnu.tar.gz: is compressed with gzip: decompress it"),
        "{error}"
    );
}

#[test]
fn a_tar_with_two_files_of_one_name_is_damaged() {
    let folder = Folder::new();
    let sha256 = sha256::of("a");
    let manifest = manifest_of(&item("etcd").replace(&"0".repeat(64), &sha256));
    let files: [(&str, &[u8]); 3] = [
        ("bundle.json", manifest.as_bytes()),
        ("etcd", b"a"),
        ("etcd", b"a"),
    ];
    assert_eq!(
        problems(&folder.write("one.tar", tar_of(&files[..2]))),
        [""; 0]
    );
    assert_eq!(
        problems(&folder.write("two.tar", tar_of(&files))),
        ["etcd is in the archive twice"]
    );
}

#[test]
fn names_that_lead_elsewhere_are_refused() {
    for name in [
        "../etcd",
        "cni/../../etcd",
        "/etc/passwd",
        "",
        "cni//bridge",
        "cni/",
        "./etcd",
        ".hidden",
        "-rf",
        "a b",
        "a\\b",
        "a\nb",
        "bundle.json",
        "ünicode",
    ] {
        let manifest = manifest_of(&item(name));
        let error = manifest::read(manifest.as_bytes()).unwrap_err();
        assert!(error.contains("the name "), "{name}: {error}");
    }
    assert!(manifest::read(manifest_of(&item("cni/host-local")).as_bytes()).is_ok());
}

#[test]
fn everything_wrong_with_a_manifest_is_told_at_once() {
    let items = [
        item("../etcd"),
        item("cni"),
        item("cni/bridge").replace("3.5.30", "3.5.29"),
        item("etcdctl").replace("000", "0G0"),
        item("tc").replace("Apache-2.0", "the usual"),
        item("tc"),
    ];
    let error = manifest::read(manifest_of(&items.join(",")).as_bytes()).unwrap_err();
    for expected in [
        r#"the name "../etcd" contains `.` or `..` as a path component"#,
        "etcd has two versions, 3.5.30 and 3.5.29",
        r#""etcdctl": sha256 is not 64 hexadecimal digits"#,
        r#""tc": the licence "the usual" is not an SPDX expression"#,
        r#""tc" appears twice"#,
        r#""cni" cannot be both an item and the directory of "cni/bridge""#,
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn what_is_no_manifest_is_refused_and_says_where() {
    let good = manifest_of(&item("etcd"));
    let with_mark = format!("\u{feff}{}", good.replace('\n', "\r\n"));
    assert_eq!(manifest::read(with_mark.as_bytes()).unwrap().len(), 1);
    let utf16: Vec<u8> = with_mark
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    assert_eq!(manifest::read(&utf16).unwrap().len(), 1);
    for (text, expected) in [
        (b"format: 1".to_vec(), "expected"),
        (
            good.replace("licence", "license").into_bytes(),
            "unknown field `license`",
        ),
        (
            good.replace(r#""bytes": 1"#, r#""bytes": -1"#).into_bytes(),
            "line 1 column",
        ),
        (
            good.replace(r#""format": 1"#, r#""format": 2, "more": 1"#)
                .into_bytes(),
            "has format 2",
        ),
        (b"{\xe4}".to_vec(), "is not UTF-8"),
    ] {
        let error = manifest::read(&text).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
    let folder = Folder::new();
    folder.write("bundle/bundle.json", good + &" ".repeat(1024 * 1024));
    let error = Bundle::open(&folder.at("bundle")).unwrap_err().to_string();
    assert!(
        error.contains("bundle.json is longer than 1048576 bytes"),
        "{error}"
    );
    fs::remove_file(folder.at("bundle/bundle.json")).unwrap();
    let error = Bundle::open(&folder.at("bundle")).unwrap_err().to_string();
    assert!(
        error.contains("bundle: contains no bundle.json: create a bundle"),
        "{error}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn an_accepted_name_stays_below_its_folder(name in r"[a.~/\\ \-]{1,8}|\PC{1,12}") {
        if manifest::check_name(&name).is_ok() {
            let path = Path::new("/store").join(&name);
            let plain = path.components().all(|it| !matches!(it, std::path::Component::ParentDir));
            prop_assert!(plain && path.starts_with("/store") && path != Path::new("/store"));
        }
    }

    #[test]
    fn whatever_happens_to_a_tar_no_wrong_byte_passes(changes in prop::collection::vec((0_usize..20_000, any::<u8>()), 1..4)) {
        static WHOLE: std::sync::OnceLock<Vec<u8>> = std::sync::OnceLock::new();
        let whole = WHOLE.get_or_init(|| {
            let folder = Folder::with_releases();
            create(&folder.at("releases"), &folder.at("bundle.tar")).unwrap();
            fs::read(folder.at("bundle.tar")).unwrap()
        });
        let mut bytes = whole.clone();
        for (place, value) in changes {
            let place = place % bytes.len();
            bytes[place] = value;
        }
        let folder = Folder::new();
        if let Ok(bundle) = Bundle::open(&folder.write("bundle.tar", bytes))
            && bundle.verify().is_empty()
            && let Some(etcd) = bundle.item("etcd")
        {
            let mut found = Vec::new();
            bundle.reader(etcd).unwrap().read_to_end(&mut found).unwrap();
            prop_assert_eq!(found, elf(62));
        }
    }
}

#[test]
fn an_image_of_another_architecture_than_the_binaries_is_refused() {
    let folder = Folder::with_releases();
    let save = |architecture: &str| {
        let manifest = r#"[{"Config":"c","RepoTags":["pause:3.2"],"Layers":[]}]"#;
        let config = format!(r#"{{"architecture":"{architecture}"}}"#);
        let mut tar = tar::Builder::new(Vec::new());
        for (name, text) in [("manifest.json", manifest), ("c", &config)] {
            tar.append_data(&mut header(0o644, text.len() as u64), name, text.as_bytes())
                .unwrap();
        }
        folder.write(
            "releases/pause/3.2/images/pause.tar",
            tar.into_inner().unwrap(),
        );
    };
    save("arm64");
    assert!(
        folder
            .refused()
            .contains("images/pause.tar is an image for the architecture aarch64")
    );
    save("amd64");
    create(&folder.at("releases"), &folder.at("bundle.tar")).unwrap();
}
