//! The key file that the provisioner adds to a local repository, as a real restic reads it.

use std::fs;

use harness::folder::Folder;
use harness::tool::Tool;
use provisioner::simulation::create_local_repository;
use serde_json::Value;

use crate::released::restic;

#[test]
fn the_fast_key_alone_opens_a_repository_with_its_password_and_no_other() {
    let directory = Folder::new("keys").unwrap();
    let repository = directory.path().join("repository");
    create_local_repository(restic(), repository.clone(), "right").unwrap();
    let master_key = |password| {
        Tool::new(restic().to_str().unwrap())
            .args(["--no-cache", "--no-lock", "--repo=repository"])
            .args(["--password-file=/dev/stdin", "cat", "masterkey"])
            .folder(directory.path())
            .input(password)
            .succeed()
    };
    let files = fs::read_dir(repository.join("keys")).unwrap();
    let mut files = Vec::from_iter(files.map(|file| {
        let path = file.unwrap().path();
        let key: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        (key["N"].as_u64().unwrap(), path)
    }));
    files.sort();
    let [(2, fast), (_, original)] = &files[..] else {
        panic!("{files:?}");
    };
    let aside = directory.path().join("aside");
    fs::rename(fast, &aside).unwrap();
    let expected = master_key("right").unwrap();

    fs::rename(&aside, fast).unwrap();
    fs::remove_file(original).unwrap();
    assert_eq!(master_key("right").unwrap(), expected);
    assert!(master_key("wrong").is_err());
}
