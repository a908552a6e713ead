//! What `create` takes from releases, and what it refuses.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use super::super::{create, image, licence};
use super::{Folder, elf, saved, tar_of};

#[test]
fn all_that_releases_lack_is_told_at_once() {
    let folder = Folder::with_releases();
    folder.write("releases/etcd/v3.5.29/etcd", elf(62));
    folder.write("releases/docker/20.10.24/etcd", elf(62));
    folder.write(
        "releases/docker/20.10.24/images/two.tar",
        saved(r#"[{"RepoTags":["a:1","b:1"]}]"#),
    );
    folder.write(
        "releases/docker/20.10.24/images/none.tar",
        saved(r#"[{"RepoTags":null}]"#),
    );
    let error = folder.refused();
    for expected in [
        "docker/20.10.24 has no LICENSE file with a recognized licence",
        "etcd has two versions, 3.5.29 and 3.5.30",
        r#""etcd" appears twice, in docker and etcd"#,
        "docker/20.10.24/images/two.tar contains several images (a:1, b:1)",
        "docker/20.10.24/images/none.tar is an image without a name",
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn what_is_no_program_and_no_image_stays_out_with_a_reason() {
    let folder = Folder::with_releases();
    folder.write("releases/notes", "mine");
    folder.write("releases/etcd/v3.5.30/etcd.tar.gz", b"\x1f\x8b\x08");
    folder.write(
        "releases/etcd/v3.5.30/source.tar",
        tar_of(&[("main.go", b"")]),
    );
    symlink("/bin/sh", folder.at("releases/etcd/v3.5.30/sh")).unwrap();
    let created = create(&folder.at("releases"), &folder.at("bundle.tar")).unwrap();
    let left_out = created
        .left_out
        .iter()
        .map(|it| format!("{} {}", it.path, it.reason));
    assert_eq!(
        left_out.collect::<Vec<_>>(),
        [
            "notes is not a COMPONENT/VERSION directory",
            "etcd/v3.5.30/etcd.tar.gz is compressed with gzip: unpack it",
            "etcd/v3.5.30/sh is a link",
            "etcd/v3.5.30/source.tar is a tar archive, but not an image: unpack it",
            "etcd/v3.5.30/README.md is neither a binary nor an image",
        ]
    );
}

#[test]
fn a_gzipped_image_is_named_as_the_cause_of_an_empty_bundle() {
    let folder = Folder::new();
    folder.write("releases/pause/3.10/LICENSE", "Apache-2.0");
    folder.write("releases/pause/3.10/README.md", "pause");
    folder.write("releases/pause/3.10/images/pause.tar", b"\x1f\x8b\x08");
    let error = folder.refused();
    let cause = "pause/3.10/images/pause.tar is compressed with gzip";
    assert!(error.contains(cause), "{error}");
}

#[test]
fn nothing_is_written_over_or_among_the_releases() {
    let folder = Folder::with_releases();
    folder.write("taken/notes", "mine");
    for (output, expected) in [
        ("taken", "not empty"),
        ("releases/bundle.tar", "inside the releases directory"),
    ] {
        let error = create(&folder.at("releases"), &folder.at(output))
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
    fs::create_dir(folder.at("empty")).unwrap();
    let error = create(&folder.at("empty"), &folder.at("bundle.tar"))
        .unwrap_err()
        .to_string();
    assert!(error.contains("no binaries or images"), "{error}");
    let names = fs::read_dir(folder.0.path()).unwrap();
    assert_eq!(names.count(), 3, "something was left behind");
}

#[test]
fn images_say_under_which_name_they_are_used() {
    let folder = Folder::new();
    let of_index = |annotations: &str| {
        let index = format!(
            r#"{{"manifests": [{{"digest": "sha256:0", "annotations": {{{annotations}}}}}]}}"#
        );
        let image = tar_of(&[("oci-layout", b"{}"), ("index.json", index.as_bytes())]);
        image::reference(File::open(folder.write("image.tar", image)).unwrap())
    };
    let (short, whole) = (
        r#""org.opencontainers.image.ref.name": "3.2""#,
        "registry.k8s.io/pause:3.2",
    );
    let containerd = format!(r#""io.containerd.image.name": "{whole}", {short}"#);
    assert_eq!(of_index(&containerd), Ok(Some(whole.to_owned())));
    assert_eq!(
        of_index(&short.replace("3.2", whole)),
        Ok(Some(whole.to_owned()))
    );
    assert!(of_index(short).unwrap_err().contains("without a name"));
}

#[test]
fn licences_are_known_by_identifier_or_by_their_words() {
    let apache = "                                 Apache License\n                           Version 2.0, January 2004\n";
    let mit = "The MIT License\n\nPermission is hereby granted, free of charge, to any person\n";
    for (text, expected) in [
        ("MIT OR Apache-2.0\n", Some("MIT OR Apache-2.0")),
        (
            "(MIT AND Zlib) OR GPL-2.0-only WITH Linux-syscall-note",
            Some("(MIT AND Zlib) OR GPL-2.0-only WITH Linux-syscall-note"),
        ),
        (
            "# SPDX-License-Identifier: BSD-3-Clause\n\nText\n",
            Some("BSD-3-Clause"),
        ),
        (apache, Some("Apache-2.0")),
        (mit, Some("MIT")),
        ("Copyright. All rights reserved.", None),
        ("GNU GENERAL PUBLIC LICENSE\nVersion 2, June 1991\n", None),
        ("", None),
    ] {
        assert_eq!(licence::spdx(text).as_deref(), expected, "{text}");
    }
    // Several licences, one behind the other: no guess.
    assert_eq!(
        licence::spdx(&(mit.to_owned() + &"more words ".repeat(300))),
        None
    );
}

#[test]
fn the_name_of_a_compressed_archive_is_rejected() {
    let folder = Folder::with_releases();
    for name in ["bundle.tar.gz", "bundle.tgz", "bundle.ZIP"] {
        let error = create(&folder.at("releases"), &folder.at(name)).unwrap_err();
        assert!(
            error.to_string().contains("end the name in .tar"),
            "{error}"
        );
        assert!(!folder.at(name).exists());
    }
    create(&folder.at("releases"), &folder.at("bundle-1.34.3")).unwrap();
}
