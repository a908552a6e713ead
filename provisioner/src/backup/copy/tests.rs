//! A master's directory, the receiver of its copy, and the operator who fetches that.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::thread;

use agent::backup_copy::{FILES, MANIFEST};
use tempfile::TempDir;

use super::*;
use crate::backup::key_files::KeyPair;
use crate::model::recipients;

const FIRST: &str = "acme-2026-01-01T00:00:00.000000Z.backup";
const SECOND: &str = "acme-2026-01-02T00:00:00.000000Z.backup";
const RECORD: &str = "acme.volumes/backups/1.json";

struct Hosts {
    root: TempDir,
    key: KeyPair,
}

impl Hosts {
    fn new() -> Self {
        let hosts = Self {
            root: tempfile::tempdir().unwrap(),
            key: KeyPair::generate(),
        };
        fs::write(hosts.path("key"), &*hosts.key.identity).unwrap();
        hosts.write(FIRST, "first");
        hosts.write(RECORD, "shop/secret-claim");
        hosts.write(
            &format!("acme.volumes/repository/data/ab/{}", sha256::of("pack")),
            "pack",
        );
        hosts
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let file = self.path("master").join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    /// Returns the copy's ID.
    fn send(&self, spare_bytes: fn(&Path) -> Result<u64>) -> Result<String> {
        let (near, far) = UnixStream::pair().unwrap();
        let recipients = recipients::parse(&self.key.recipient, "the key").unwrap();
        let worker = self.path("worker");
        thread::scope(|scope| {
            scope.spawn(|| backup_copy::receive(far, &worker, spare_bytes));
            send(&self.path("master"), "acme", &recipients, || Ok(near))
        })?;
        id(&self.path("master"))
    }

    fn fetch(&self, id: &str) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
        let (copy, mut archive) = (self.path("worker").join(id), tar::Builder::new(Vec::new()));
        archive.append_path_with_name(copy.join(MANIFEST), format!("{id}/{MANIFEST}"))?;
        archive.append_dir_all(format!("{id}/{FILES}"), copy.join(FILES))?;
        let (archive, scratch) = (archive.into_inner()?, tempfile::tempdir()?);
        let listed = fetch::list(&mut &archive[..], "acme", &self.path("key"))?.remove(0)?;
        let output = scratch.path().join("fetched");
        fetch::unpack(&mut &archive[..], id, "acme", &self.path("key"), &output)?;
        assert!(output.join(listed.backup.unwrap()).exists());
        Ok(contents(&output))
    }

    fn backups(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = contents(&self.path("master"));
        files.remove(Path::new(ID_FILE));
        files
    }
}

fn contents(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let (mut pending, mut files) = (vec![root.to_owned()], BTreeMap::new());
    while let Some(path) = pending.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => pending.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => drop(files.insert(
                path.strip_prefix(root).unwrap().to_owned(),
                fs::read(&path).unwrap(),
            )),
        }
    }
    files
}

const ROOM: fn(&Path) -> Result<u64> = |_| Ok(u64::MAX);

#[test]
fn a_copy_follows_its_master_and_shows_its_host_no_name() {
    let hosts = Hosts::new();
    let id = hosts.send(ROOM).unwrap();
    assert_eq!(hosts.fetch(&id).unwrap(), hosts.backups());
    for (path, bytes) in contents(&hosts.path("worker")) {
        let text = format!("{} {}", path.display(), String::from_utf8_lossy(&bytes));
        assert!(
            !text.contains("secret-claim")
                && !text.contains("acme")
                && !text.contains(&hosts.key.recipient)
        );
    }

    fs::rename(hosts.path("master").join(FIRST), hosts.path("expired")).unwrap();
    hosts.write(SECOND, "second");
    hosts.write(RECORD, "changed");
    let expected = hosts.backups();
    hosts.write(
        "globex-2026-01-02T00:00:00.000000Z.backup",
        "another cluster's",
    );
    hosts.send(ROOM).unwrap();
    assert_eq!(hosts.fetch(&id).unwrap(), expected);
    assert_eq!(contents(&hosts.path("worker")).len(), 3);
}

#[test]
fn neither_damage_nor_a_full_disk_nor_a_new_master_harms_a_copy() {
    let hosts = Hosts::new();
    let (id, intact) = (hosts.send(ROOM).unwrap(), hosts.backups());
    hosts.write(FIRST, "f");
    hosts.send(ROOM).unwrap();
    assert_eq!(hosts.fetch(&id).unwrap(), intact);

    hosts.write(SECOND, "second");
    let error = hosts.send(|_| Ok(5)).unwrap_err();
    assert!(error.to_string().contains("free some space"), "{error}");
    assert_eq!(hosts.fetch(&id).unwrap(), intact);

    fs::rename(hosts.path("master"), hosts.path("lost")).unwrap();
    hosts.write(SECOND, "of an empty cluster");
    assert_ne!(hosts.send(ROOM).unwrap(), id);
    assert_eq!(hosts.fetch(&id).unwrap(), intact);
}

#[test]
fn a_forged_or_incomplete_copy_is_refused() {
    let mut hosts = Hosts::new();
    let id = hosts.send(ROOM).unwrap();
    let stored = hosts
        .path("worker")
        .join(&id)
        .join(FILES)
        .join(stored_name(FIRST.as_ref()));
    fs::rename(stored, hosts.path("withheld")).unwrap();
    let error = hosts.fetch(&id).unwrap_err();
    assert!(
        error.to_string().contains("lacks 1 of its 2 files"),
        "{error}"
    );

    hosts.key = KeyPair::generate();
    hosts.send(ROOM).unwrap();
    let error = hosts.fetch(&id).unwrap_err();
    assert!(
        format!("{error:#}").contains("cannot be decrypted"),
        "{error:#}"
    );
}
