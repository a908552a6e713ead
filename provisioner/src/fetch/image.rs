//! An image from its registry, saved as one file that every runtime reads: as `docker save` and an OCI layout at once.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use daemon::files::Replacement;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use oci_client::client::{BlobResponse, ClientConfig, ClientProtocol};
use oci_client::errors::{OciDistributionError, OciErrorCode};
use oci_client::manifest::{ImageIndexEntry, OciDescriptor, OciImageManifest};
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference, RegistryOperation};
use serde_json::{Value, json};

use super::downloads::{Downloads, Failure, Mirrors, Rest, if_exists, retry, sum};
use super::lock::ARCHIVE_DIGEST;
use crate::model::bundle::{header, image, layers};
use crate::model::stack::official::Architecture;

/// The image of a reference such as `registry.k8s.io/pause:3.10.2`, in a file, and its manifest's digest. Without a `locked`
/// digest, the tag is resolved again: projects rebuild their images with security fixes.
pub(super) async fn save(
    downloads: &Downloads,
    reference: &str,
    architecture: Architecture,
    locked: Option<&str>,
) -> Result<(PathBuf, String)> {
    let path = place(downloads, reference);
    let saved = digest_in(&path);
    // No registry can supply an image that is locked by its archive.
    let needs_archive = locked.is_some_and(|digest| digest.starts_with(ARCHIVE_DIGEST));
    let Some(internet) = downloads.internet().filter(|_| !needs_archive) else {
        let file = File::open(&path).with_context(|| {
            let path = path.display();
            format!("{path} is missing: create it with `docker save {reference}`")
        })?;
        let saved = match saved {
            Some(digest) if !needs_archive => digest,
            _ => format!("{ARCHIVE_DIGEST}{}", sum(&path)?),
        };
        if let Some(locked) = locked.filter(|locked| saved != *locked) {
            bail!(
                "{}: is not the locked image {locked}: download that, or run without --locked",
                path.display()
            );
        }
        return match image::reference(file) {
            Ok(Some(found)) if found == reference => Ok((path, saved)),
            Ok(Some(other)) => bail!("{}: is {other}, not {reference}", path.display()),
            Ok(None) => bail!("{}: is not an image archive", path.display()),
            Err(reason) => bail!("{}: {reason}", path.display()),
        };
    };
    let (client, asked) = registry(&internet.mirrors, reference, architecture)?;
    let digest = match locked {
        Some(digest) => digest.to_owned(),
        None => resolve(&client, &asked)
            .await
            .with_context(|| asked.to_string())?,
    };
    if saved.as_ref() != Some(&digest) {
        let pulled = pull(downloads, &client, &asked, reference, &digest, &path);
        pulled.await.with_context(|| asked.to_string())?;
    }
    Ok((path, digest))
}

/// Whether the tag exists.
pub(super) async fn exists(downloads: &Downloads, reference: &str) -> Result<bool> {
    let Some(internet) = downloads.internet() else {
        return Ok(place(downloads, reference).exists());
    };
    let (client, asked) = registry(&internet.mirrors, reference, Architecture::OWN)?;
    let found = if_exists(async || {
        log_in(&client, &asked).await?;
        let digest = client
            .fetch_manifest_digest(&asked, &RegistryAuth::Anonymous)
            .await;
        digest.map_err(failure)
    });
    Ok(found.await.with_context(|| asked.to_string())?.is_some())
}

fn place(downloads: &Downloads, reference: &str) -> PathBuf {
    downloads.place(&format!("oci://{reference}.tar"))
}

/// The manifest digest of a saved image. Older versions of `docker save` record none.
fn digest_in(path: &Path) -> Option<String> {
    let mut archive = tar::Archive::new(File::open(path).ok()?);
    let mut entries = archive.entries_with_seek().ok()?.map_while(Result::ok);
    let index = entries.find(|it| it.path().is_ok_and(|it| it == Path::new("index.json")))?;
    let index: Value = serde_json::from_reader(index).ok()?;
    index["manifests"][0]["digest"].as_str().map(str::to_owned)
}

/// Left to itself, the client hides a failed token request behind "not authorized".
async fn log_in(client: &Client, image: &Reference) -> Result<(), Failure> {
    let token = client
        .auth(image, &RegistryAuth::Anonymous, RegistryOperation::Pull)
        .await;
    token.map(drop).map_err(failure)
}

/// The digest that the tag has at this moment, for the client's architecture.
async fn resolve(client: &Client, image: &Reference) -> Result<String> {
    retry(async || {
        log_in(client, image).await?;
        let manifest = client
            .pull_image_manifest(image, &RegistryAuth::Anonymous)
            .await;
        manifest.map(|(_, digest)| digest).map_err(failure)
    })
    .await
}

#[expect(clippy::disallowed_methods, reason = "it removes downloaded layers")]
async fn pull(
    downloads: &Downloads,
    client: &Client,
    asked: &Reference,
    reference: &str,
    digest: &str,
    path: &Path,
) -> Result<()> {
    let anybody = RegistryAuth::Anonymous;
    let exact = asked.clone_with_digest(digest.to_owned());
    let kinds = [
        oci_client::manifest::OCI_IMAGE_MEDIA_TYPE,
        oci_client::manifest::IMAGE_MANIFEST_MEDIA_TYPE,
    ];
    let (manifest, _) = retry(async || {
        log_in(client, &exact).await?;
        let manifest = client.pull_manifest_raw(&exact, &anybody, &kinds).await;
        manifest.map_err(failure)
    })
    .await?;
    let parts: OciImageManifest = serde_json::from_slice(&manifest)?;
    let folder = path.with_extension("parts");
    let mut blobs = Vec::new();
    for blob in std::iter::once(&parts.config).chain(&parts.layers) {
        let Some(sha256) = blob.digest.strip_prefix("sha256:") else {
            bail!("{}: is not a SHA-256 digest", blob.digest);
        };
        let file = folder.join(sha256);
        let name = format!("{} {}", asked.repository(), &sha256[..12.min(sha256.len())]);
        if !file.exists() {
            let open = |from| open(client, &exact, blob, from);
            downloads.fetch(&file, &name, sha256, open).await?;
        }
        blobs.push((format!("blobs/sha256/{sha256}"), file));
    }
    write(path, reference, digest, &manifest, &parts, &blobs)
        .with_context(|| path.display().to_string())?;
    fs::remove_dir_all(&folder).with_context(|| folder.display().to_string())
}

/// Whom to ask, and for what: a mirror has the same images, maybe below a folder of its own.
fn registry(
    mirrors: &Mirrors,
    reference: &str,
    architecture: Architecture,
) -> Result<(Client, Reference)> {
    let wanted: Reference = reference.parse()?;
    let fits = move |entry: &&ImageIndexEntry| {
        let mut platform = entry.platform.iter();
        platform.any(|it| {
            it.os.to_string() == "linux" && it.architecture.to_string() == architecture.name()
        })
    };
    let mut config = ClientConfig {
        platform_resolver: Some(Box::new(move |all| {
            all.iter().find(fits).map(|it| it.digest.clone())
        })),
        connect_timeout: Some(super::downloads::CONNECT),
        read_timeout: Some(super::downloads::SILENCE),
        ..ClientConfig::default()
    };
    let asked = match mirrors.get(wanted.registry()) {
        None => wanted,
        Some(mirror) => {
            let host = mirror.host_str().context("the mirror's URL has no host")?;
            let host = match mirror.port() {
                Some(port) => format!("{host}:{port}"),
                None => host.to_owned(),
            };
            if mirror.scheme() == "http" {
                config.protocol = ClientProtocol::HttpsExcept(vec![host.clone()]);
            }
            let folder = mirror.path().trim_matches('/');
            let repository = [folder, wanted.repository()].join("/");
            let tag = wanted.tag().context("the image reference has no tag")?;
            Reference::with_tag(
                host,
                repository.trim_start_matches('/').to_owned(),
                tag.to_owned(),
            )
        }
    };
    Ok((Client::try_from(config)?, asked))
}

async fn open(
    client: &Client,
    image: &Reference,
    blob: &OciDescriptor,
    from: u64,
) -> Result<Rest<BoxStream<'static, io::Result<bytes::Bytes>>>, Failure> {
    let size = u64::try_from(blob.size).ok();
    if size.is_some_and(|it| it <= from) {
        // Nothing is left to request, and a registry would answer 416. The checksum decides.
        let (size, bytes) = (Some(from), stream::empty().boxed());
        return Ok(Rest { from, size, bytes });
    }
    let response = client.pull_blob_stream_partial(image, blob, from, None);
    let (from, bytes) = match response.await.map_err(failure)? {
        BlobResponse::Full(bytes) => (0, bytes.stream),
        BlobResponse::Partial(bytes) => (from, bytes.stream),
    };
    Ok(Rest { from, size, bytes })
}

/// Whether another attempt may succeed.
fn failure(error: OciDistributionError) -> Failure {
    let is_transient = match &error {
        OciDistributionError::RequestError(error) => !error.is_builder() && !error.is_redirect(),
        OciDistributionError::ServerError { code, .. } => matches!(code, 429 | 500..),
        OciDistributionError::RegistryError { envelope, .. } => {
            let mut errors = envelope.errors.iter();
            errors.any(|it| it.code == OciErrorCode::Toomanyrequests)
        }
        // The client drops the token server's status, and renews an expired token without reporting failures.
        OciDistributionError::AuthenticationFailure(_)
        | OciDistributionError::UnauthorizedError { .. } => true,
        _ => false,
    };
    let is_absent = match &error {
        OciDistributionError::ServerError { code, .. } => *code == 404,
        OciDistributionError::RegistryError { envelope, .. } => envelope.errors.iter().any(|it| {
            matches!(
                it.code,
                OciErrorCode::ManifestUnknown | OciErrorCode::NameUnknown | OciErrorCode::NotFound
            )
        }),
        other => matches!(other, OciDistributionError::ImageManifestNotFoundError(_)),
    };
    match is_transient {
        true => Failure::Passing(error.into()),
        false if is_absent => Failure::Absent(error.into()),
        false => Failure::Final(error.into()),
    }
}

/// Docker reads `manifest.json`, containerd `index.json`.
fn write(
    path: &Path,
    reference: &str,
    digest: &str,
    manifest: &[u8],
    parts: &OciImageManifest,
    blobs: &[(String, PathBuf)],
) -> io::Result<()> {
    let names: Vec<&String> = blobs.iter().map(|(name, _)| name).collect();
    let index = json!({"schemaVersion": 2, "manifests": [{
        "mediaType": parts.media_type.as_deref().unwrap_or(oci_client::manifest::OCI_IMAGE_MEDIA_TYPE),
        "digest": digest,
        "size": manifest.len(),
        "annotations": {"io.containerd.image.name": reference},
    }]});
    let docker =
        json!([{"Config": names.first(), "RepoTags": [reference], "Layers": names.get(1..)}]);
    let own = digest.replace(':', "/");
    let mut tar = tar::Builder::new(io::BufWriter::new(Replacement::begin(path, 0o644)?));
    for (name, bytes) in [
        ("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#.to_vec()),
        ("index.json", index.to_string().into_bytes()),
        ("manifest.json", docker.to_string().into_bytes()),
        (&format!("blobs/{own}"), manifest.to_vec()),
    ] {
        tar.append_data(&mut header(0o644, bytes.len() as u64), name, &bytes[..])?;
    }
    let mut written = Vec::new();
    for (name, file) in blobs {
        // Two layers may be the same.
        if !written.contains(&name) {
            let file = File::open(file)?;
            tar.append_data(&mut header(0o644, file.metadata()?.len()), name, file)?;
            written.push(name);
        }
    }
    tar.into_inner()?
        .into_inner()
        .map_err(io::Error::from)?
        .finish()
}

/// Copies a program out of an image: the uppermost layer that has it counts.
pub(super) fn program(image: &Path, name: &str, to: &Path) -> Result<()> {
    let is_program = |path: &Path| path.file_name().is_some_and(|it| it == name);
    if !layers::extract(File::open(image)?, is_program, &mut File::create_new(to)?)? {
        bail!("{}: contains no binary {name}", image.display());
    }
    Ok(())
}
