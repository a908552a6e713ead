//! One file: a tar, encrypted by age (<https://age-encryption.org/v1>), so that `age` 1.3 reads it, too.
//!
//! ```text
//! backup.json     the [`Manifest`]
//! cluster.yaml    as it was
//! keys/...        what masters share, by its paths there
//! volumes.json    the [`VolumeBackup`], if there are volumes
//! etcd.db         the snapshot; last, since it is long
//! ```

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read, Write};
use std::path::Path;

use age::{Decryptor, Encryptor, IdentityFile, NoCallbacks, Recipient};
use agent::component::Shared;
use agent::layout;
use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use tar::{Archive, Builder, Header};
use zeroize::Zeroizing;

use crate::model::input::read_as;
use crate::volumes::model::catalog::VolumeBackup;

/// The one that this program writes. A later one may add fields and files.
pub(super) const FORMAT: u32 = 1;
/// Longest file beside the snapshot and the list of volumes.
const MOST_TEXT: u64 = 16 << 20;
/// A volume takes up to 30 KB of that list, and a cluster has up to 21,000.
const MAX_VOLUME_LIST_BYTES: u64 = 1 << 30;
/// How a key from `age-keygen` without `-pq` starts.
const CLASSIC_KEY: &str = "AGE-SECRET-KEY-1";
const MANIFEST: &str = "backup.json";
const CLUSTER: &str = "cluster.yaml";
const VOLUMES: &str = "volumes.json";
const SNAPSHOT: &str = "etcd.db";

/// What a backup says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Counts up when an older program could not read it any more.
    pub format: u32,
    /// The cluster's name.
    pub cluster: String,
    /// `2026-12-23T14:00:00Z`
    pub taken: String,
    /// Its version of Kubernetes.
    pub kubernetes: String,
    /// etcd's revision.
    pub revision: i64,
    /// How many keys etcd held at that revision.
    pub keys: u64,
    /// Size of the snapshot.
    pub bytes: u64,
    /// Its SHA-256.
    pub sha256: String,
}

/// The key material that masters share.
pub(crate) type Keys = BTreeMap<Shared, Zeroizing<String>>;

/// A backup but for its snapshot.
#[derive(Clone)]
pub(crate) struct Backup {
    /// What it says of itself.
    pub manifest: Manifest,
    /// `cluster.yaml` as it was.
    pub cluster: String,
    /// The masters' authorities and keys.
    pub keys: Keys,
    /// Where the data of its volumes is.
    pub volumes: Option<VolumeBackup>,
}

/// Never its keys.
impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Backup").field(&self.manifest).finish()
    }
}

fn place(shared: Shared) -> String {
    format!("keys{}", layout::shared(shared))
}

/// Writes a backup for whoever has a key of one of these.
///
/// # Errors
/// If the output takes no more, or the snapshot is no longer as long as the manifest says.
pub(crate) fn write(
    output: impl Write,
    recipients: &[Box<dyn Recipient + Send>],
    backup: &Backup,
    snapshot: impl Read,
) -> Result<()> {
    let recipients = recipients.iter().map(|it| &**it as &dyn Recipient);
    let encryptor = Encryptor::with_recipients(recipients)?;
    let mut output = encryptor.wrap_output(output)?;
    write_unencrypted(&mut output, backup, snapshot)?;
    Ok(output.finish()?.flush()?)
}

/// Writes only the tar archive, for a repository that encrypts it.
pub(super) fn write_unencrypted(
    output: impl Write,
    backup: &Backup,
    snapshot: impl Read,
) -> Result<()> {
    let mut tar = Builder::new(output);
    let manifest = serde_json::to_string_pretty(&backup.manifest)? + "\n";
    let mut texts = vec![
        (MANIFEST.to_owned(), manifest.as_str()),
        (CLUSTER.to_owned(), &backup.cluster),
    ];
    texts.extend(backup.keys.iter().map(|(it, text)| (place(*it), &***text)));
    let volumes = backup
        .volumes
        .as_ref()
        .map(serde_json::to_string)
        .transpose()?
        .map(Zeroizing::new);
    texts.extend(volumes.iter().map(|it| (VOLUMES.to_owned(), it.as_str())));
    for (name, text) in texts {
        let mut header = header(text.len() as u64);
        tar.append_data(&mut header, name, text.as_bytes())?;
    }
    let bytes = backup.manifest.bytes;
    let mut counted = Counted {
        input: snapshot.take(bytes),
        left: bytes,
    };
    tar.append_data(&mut header(bytes), SNAPSHOT, &mut counted)?;
    if counted.left > 0 {
        bail!("the snapshot is {} bytes too short", counted.left);
    }
    Ok(tar.finish()?)
}

fn header(bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_size(bytes);
    header.set_mode(0o600);
    header
}

/// A tar would pad what is too short.
struct Counted<R> {
    input: R,
    left: u64,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.input.read(buffer)?;
        self.left -= read as u64;
        Ok(read)
    }
}

/// Reads a backup with the keys in `identity`, and hands its snapshot to `then`.
///
/// # Errors
/// It is none, damaged, of a newer version, or for somebody else; and what `then` says.
pub(crate) fn read<T>(
    file: &Path,
    identity: &Path,
    then: impl FnOnce(&Backup, &mut dyn Read) -> Result<T>,
) -> Result<T> {
    read_unencrypted(decrypt(file, identity)?, then).with_context(|| file.display().to_string())
}

/// The public keys of the private keys in a file.
pub(crate) fn recipients_of(identity: &Path) -> Result<Vec<Box<dyn Recipient + Send>>> {
    Ok(identity_file(identity)?.to_recipients()?)
}

fn identity_file(identity: &Path) -> Result<IdentityFile<NoCallbacks>> {
    let text = read_as(identity, |text, _| Ok(Zeroizing::new(text.to_owned())))?;
    if let Some(index) = text.lines().position(|it| it.starts_with(CLASSIC_KEY)) {
        bail!(
            "{}:{}: classic (X25519) age keys are not supported: use the post-quantum key that \
             `provisioner backup key` or `age-keygen -pq` wrote",
            identity.display(),
            index + 1
        );
    }
    IdentityFile::from_buffer(text.as_bytes()).with_context(|| identity.display().to_string())
}

pub(crate) fn decrypt(file: &Path, identity: &Path) -> Result<impl Read + use<>> {
    let name = || file.display().to_string();
    let identities = identity_file(identity)?
        .into_identities()
        .with_context(|| format!("{} contains no usable age identity", identity.display()))?;
    let input = BufReader::new(File::open(file).with_context(name)?);
    let decryptor = Decryptor::new_buffered(input);
    let decryptor = decryptor.with_context(|| format!("{} is not a backup", name()))?;
    let keys = identities.iter().map(|it| &**it as &dyn age::Identity);
    decryptor
        .decrypt(keys)
        .with_context(|| format!("{} cannot be decrypted with {}", name(), identity.display()))
}

/// As [`read`], for the tar archive alone.
pub(crate) fn read_unencrypted<T>(
    plain: impl Read,
    then: impl FnOnce(&Backup, &mut dyn Read) -> Result<T>,
) -> Result<T> {
    let mut archive = Archive::new(plain);
    let mut texts = BTreeMap::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let name = entry.path()?.to_string_lossy().into_owned();
        if name != SNAPSHOT {
            let mut text = Zeroizing::new(String::new());
            let limit = match name == VOLUMES {
                true => MAX_VOLUME_LIST_BYTES,
                false => MOST_TEXT,
            };
            (&mut entry).take(limit).read_to_string(&mut text)?;
            texts.insert(name, text);
            continue;
        }
        let backup = understand(texts)?;
        if entry.size() != backup.manifest.bytes {
            bail!("the snapshot's size does not match the manifest");
        }
        return then(&backup, &mut entry);
    }
    bail!("the backup contains no {SNAPSHOT}")
}

fn understand(mut texts: BTreeMap<String, Zeroizing<String>>) -> Result<Backup> {
    let mut text = |name: &str| {
        let text = texts.remove(name);
        text.with_context(|| format!("the backup contains no {name}"))
    };
    let manifest = text(MANIFEST)?;
    // Of a newer one perhaps nothing else can be read.
    let format = serde_json::from_str::<serde_json::Value>(&manifest)?["format"].as_u64();
    if format.is_none_or(|it| it > FORMAT.into()) {
        bail!("the backup was created by a newer provisioner: upgrade this one");
    }
    let manifest = serde_json::from_str(&manifest).context(MANIFEST)?;
    let keys = Shared::ALL.map(|it| Ok((it, text(&place(it))?)));
    // serde's error may quote the password.
    let parse = |text: Zeroizing<String>| {
        serde_json::from_str(&text)
            .ok()
            .with_context(|| format!("cannot parse {VOLUMES}"))
    };
    Ok(Backup {
        manifest,
        volumes: text(VOLUMES).ok().map(parse).transpose()?,
        cluster: text(CLUSTER)?.to_string(),
        keys: keys.into_iter().collect::<Result<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use age::secrecy::ExposeSecret as _;
    use agent::sha256;

    use super::*;

    fn backup(snapshot: &[u8]) -> Backup {
        Backup {
            volumes: None,
            manifest: Manifest {
                format: FORMAT,
                cluster: "acme-7".to_owned(),
                taken: "2026-12-23T14:00:00Z".to_owned(),
                kubernetes: "1.20.2".to_owned(),
                revision: 9,
                keys: 3,
                bytes: snapshot.len() as u64,
                sha256: sha256::of(snapshot),
            },
            cluster: "name: acme-7\n".to_owned(),
            keys: Shared::ALL.map(|it| (it, format!("{it:?}").into())).into(),
        }
    }

    /// A file with a backup, and one with the key to it.
    fn written(folder: &Path, snapshot: &[u8]) -> (std::path::PathBuf, std::path::PathBuf) {
        let key = age::pq::Identity::generate();
        let (file, identity) = (folder.join("backup"), folder.join("key"));
        fs::write(&identity, key.to_string().expose_secret()).unwrap();
        let output = File::create(&file).unwrap();
        write(
            output,
            &[Box::new(key.to_public())],
            &backup(snapshot),
            snapshot,
        )
        .unwrap();
        (file, identity)
    }

    #[test]
    fn what_was_written_is_read_by_whom_it_is_for() {
        let folder = tempfile::tempdir().unwrap();
        let snapshot = vec![7; 300_000];
        let (file, identity) = written(folder.path(), &snapshot);
        let whole = fs::read(&file).unwrap();
        assert!(
            !whole.windows(6).any(|it| it == b"acme-7"),
            "it is encrypted"
        );
        // As an editor on Windows may save it.
        let key = fs::read_to_string(&identity).unwrap() + "\r\n";
        let utf16: Vec<u8> = key.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [
            format!("\u{feff}{key}").into(),
            [&[0xff, 0xfe], &utf16[..]].concat(),
        ] {
            fs::write(&identity, saved).unwrap();
            read(&file, &identity, |_, _| Ok(())).unwrap();
        }
        read(&file, &identity, |found, input| {
            let expected = backup(&snapshot);
            assert_eq!(found.manifest, expected.manifest);
            assert_eq!(
                (&found.cluster, &found.keys),
                (&expected.cluster, &expected.keys)
            );
            assert_eq!(sha256::of_all(input)?, expected.manifest.sha256);
            Ok(())
        })
        .unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        let (_, other) = written(elsewhere.path(), b"");
        let refused = read(&file, &other, |_, _| Ok(())).unwrap_err();
        assert!(
            format!("{refused:#}").contains("cannot be decrypted with"),
            "{refused:#}"
        );
    }

    #[test]
    fn damages_show_before_anything_is_done_with_it() {
        let folder = tempfile::tempdir().unwrap();
        let (file, identity) = written(folder.path(), &[7; 300_000]);
        let whole = fs::read(&file).unwrap();
        let sum = |_: &Backup, input: &mut dyn Read| Ok(sha256::of_all(input)?);
        for damaged in [
            b"no backup".to_vec(),
            whole[..200].to_vec(),
            whole[..whole.len() / 2].to_vec(),
            [&whole[..150_000], &[!whole[150_000]], &whole[150_001..]].concat(),
        ] {
            fs::write(&file, damaged).unwrap();
            read(&file, &identity, sum).unwrap_err();
        }
    }

    #[test]
    fn a_list_of_volumes_may_be_longer_than_the_other_files() {
        let mut volumes = VolumeBackup::unused(String::new().into());
        volumes.catalog.repository = "r".repeat(MOST_TEXT as usize);
        let backup = Backup {
            volumes: Some(volumes),
            ..backup(b"")
        };
        let mut archive = Vec::new();
        write_unencrypted(&mut archive, &backup, &b""[..]).unwrap();
        let has_volumes = read_unencrypted(&archive[..], |found, _| Ok(found.volumes.is_some()));
        assert!(has_volumes.unwrap());
    }

    #[test]
    fn a_snapshot_that_ends_too_soon_is_no_backup() {
        let key = age::pq::Identity::generate();
        let recipients: [Box<dyn Recipient + Send>; 1] = [Box::new(key.to_public())];
        let error = write(Vec::new(), &recipients, &backup(&[7; 10]), &[7; 9][..]).unwrap_err();
        assert!(error.to_string().contains("1 bytes too short"), "{error}");
    }

    #[test]
    fn a_classic_age_key_is_rejected_with_the_cause_and_not_quoted() {
        let folder = tempfile::tempdir().unwrap();
        let (file, identity) = written(folder.path(), b"");
        fs::write(&identity, format!("# mine\n{CLASSIC_KEY}QQQQQQQQ\n")).unwrap();
        let error = format!("{:#}", read(&file, &identity, |_, _| Ok(())).unwrap_err());
        assert!(error.contains("key:2: classic (X25519) age"), "{error}");
        assert!(!error.contains("QQQQQQQQ"), "{error}");
    }
}
