//! Mirrors of the servers that official releases come from: a real NGINX with the makers' files, and Debian's registry with
//! their images. Where things lie is what the provisioner says itself; what they are is up to the test.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::address::Claim;
use crate::ca::{Ca, KeyKind};
use crate::cluster::sha256;
use crate::folder::Folder;
use crate::process::Process;
use crate::servers::nginx::temporary_files;
use crate::tool::Tool;
use crate::wait;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// The mirrors. They end when this is dropped.
#[derive(Debug)]
pub struct Makers {
    folder: PathBuf,
    /// Where they listen.
    pub address: Claim,
    releases: Vec<Value>,
    _servers: [Process; 2],
}

/// What releases hold, by the items that bundles make of it: `cni/bridge`, `images/pause.tar`.
pub struct Stock<'a> {
    /// The bytes of a program.
    pub program: &'a dyn Fn(&str) -> Result<Vec<u8>>,
    /// Writes an image, as `docker save` does.
    pub image: &'a dyn Fn(&str, &Path) -> Result<()>,
}

impl Makers {
    /// Starts them in a folder that is theirs, with these `releases` of `provisioner bundle list --json`.
    ///
    /// # Errors
    /// If NGINX or the registry does not start, or something of the stock is missing.
    pub fn start(folder: &Path, releases: &Value, stock: &Stock<'_>) -> Result<Self> {
        let address = Claim::new()?;
        let ca = Ca::new("makers")?;
        fs::write(folder.join("ca.pem"), ca.pem())?;
        let host = address.port(443).ip().to_string();
        ca.issue(&[&host], KeyKind::Ecdsa)?
            .write(folder, "makers")?;

        let home = folder.display();
        let nginx = format!(
            "user root; daemon off; master_process off; pid {home}/nginx.pid; error_log stderr warn; events {{}}\n\
             http {{ access_log {home}/access.log combined; {}\n\
             server {{ listen {} ssl; ssl_certificate {home}/makers.crt; ssl_certificate_key {home}/makers.key;\n\
             root {home}/files; }} }}\n",
            temporary_files(folder),
            address.port(443),
        );
        fs::write(folder.join("nginx.conf"), nginx)?;
        let registry = format!(
            "version: 0.1\nlog: {{level: warn}}\nstorage: {{filesystem: {{rootdirectory: {home}/images}}}}\n\
             http: {{addr: '{}', tls: {{certificate: {home}/makers.crt, key: {home}/makers.key}}}}\n",
            address.port(5000),
        );
        fs::write(folder.join("registry.yaml"), registry)?;
        let start = |name: &str, arguments: &[&str], configuration: &str| {
            let mut command = Command::new(name);
            command
                .env("PATH", "/usr/sbin:/usr/bin")
                .args(arguments)
                .arg(folder.join(configuration));
            Process::start(name, command, None, folder)
        };
        let servers = [
            start("nginx", &["-e", "stderr", "-c"], "nginx.conf")?,
            start("docker-registry", &["serve"], "registry.yaml")?,
        ];
        for port in [443, 5000] {
            let listens = || TcpStream::connect(address.port(port)).is_ok();
            wait::until_true("the makers to listen", listens)?;
        }
        let releases = releases["releases"].as_array().context("no releases")?;
        let makers = Self {
            folder: folder.to_owned(),
            address,
            releases: releases.clone(),
            _servers: servers,
        };
        makers.publish(stock)?;
        Ok(makers)
    }

    /// Where files are to be had: what stands before a host's name in a mirror's address.
    #[must_use]
    pub fn files(&self) -> String {
        format!("https://{}", self.address.port(443))
    }

    /// Arguments by which the provisioner asks these mirrors and nobody else; `files` as [`Makers::files`].
    #[must_use]
    pub fn arguments(&self, files: &str) -> Vec<String> {
        let addresses = self.releases.iter().flat_map(downloads);
        let hosts: BTreeSet<&str> = addresses
            .flat_map(|(address, sums)| [address, sums])
            .filter_map(|it| it.split('/').nth(2))
            .collect();
        let images = self.address.port(5000);
        let files = hosts.iter().map(|it| format!("--mirror={it}={files}/{it}"));
        let registries = ["registry.k8s.io", "ghcr.io", "docker.io", "cr.l5d.io"];
        files
            .chain(registries.map(|it| format!("--mirror={it}=https://{images}/mirrored")))
            .collect()
    }

    /// The address of a component's first file.
    ///
    /// # Panics
    /// If it has none.
    #[must_use]
    pub fn address_of(&self, component: &str) -> &str {
        let mut releases = self.releases.iter();
        let release = releases.find(|it| it["component"] == component);
        let file = release.and_then(|it| downloads(it).next());
        file.expect("a component with files").0
    }

    /// Where the file of an address lies.
    #[must_use]
    pub fn file(&self, address: &str) -> PathBuf {
        let path = address.split_once("://").map_or(address, |(_, path)| path);
        self.folder.join("files").join(path)
    }

    fn publish(&self, stock: &Stock<'_>) -> Result<()> {
        let mut sums = BTreeMap::<PathBuf, String>::new();
        for release in &self.releases {
            let items = release["items"].as_array().into_iter().flatten();
            let items: Vec<&str> = items.filter_map(Value::as_str).collect();
            if let Some(reference) = release["image"].as_str() {
                let saved = self.folder.join("saved.tar");
                (stock.image)(items[0], &saved)?;
                self.push(reference, &saved)?;
                continue;
            }
            let programs = items.iter().map(|it| Ok((*it, (stock.program)(it)?)));
            let programs: Vec<(&str, Vec<u8>)> = programs.collect::<Result<_>>()?;
            if let Some(reference) = release["program-of-image"].as_str() {
                let config = json!({"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": []}});
                let config = config.to_string().into_bytes();
                self.push_parts(reference, &config, &[archive(&programs)?])?;
                continue;
            }
            for ((address, its_sums), (_, program)) in downloads(release).zip(&programs) {
                let packed = address.ends_with("gz");
                let bytes = if packed {
                    archive(&programs)?
                } else {
                    program.clone()
                };
                let path = self.file(address);
                fs::create_dir_all(path.parent().context("a file has a folder")?)?;
                fs::write(&path, &bytes)?;
                let (sum, name) = (sha256(&bytes), name(address));
                let line = match release["component"].as_str() {
                    Some("kubernetes") => sum,
                    // Only GitHub says it.
                    Some("linkerd" | "gateway-api") => {
                        json!({"assets": [{"name": name, "digest": format!("sha256:{sum}")}]})
                            .to_string()
                    }
                    _ => format!("{sum}  {name}\n"),
                };
                *sums.entry(self.file(its_sums)).or_default() += &line;
            }
        }
        for (path, text) in sums {
            fs::create_dir_all(path.parent().context("a file has a folder")?)?;
            fs::write(path, text)?;
        }
        Ok(())
    }

    /// Publishes a saved image under this reference, in place of any other.
    ///
    /// # Errors
    /// If the registry refuses it.
    pub fn push(&self, reference: &str, saved: &Path) -> Result<()> {
        let mut parts = BTreeMap::new();
        for entry in tar::Archive::new(File::open(saved)?).entries()? {
            let mut entry = entry?;
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes)?;
            parts.insert(entry.path()?.to_string_lossy().into_owned(), bytes);
        }
        let mut part = |name: &str| parts.remove(name).with_context(|| format!("no {name}"));
        let manifest: Value = serde_json::from_slice(&part("manifest.json")?)?;
        let config = part(manifest[0]["Config"].as_str().unwrap_or_default())?;
        let layers = manifest[0]["Layers"].as_array().into_iter().flatten();
        let layers = layers.map(|it| part(it.as_str().unwrap_or_default()));
        self.push_parts(reference, &config, &layers.collect::<Result<Vec<_>>>()?)
    }

    /// Puts an image into the registry, as any client does.
    fn push_parts(&self, reference: &str, config: &[u8], layers: &[Vec<u8>]) -> Result<()> {
        let (_, image) = reference.split_once('/').context("no registry")?;
        let (repository, tag) = image.split_once(':').context("no tag")?;
        let registry = self.address.port(5000);
        let at = format!("https://{registry}/v2/mirrored/{repository}");
        let blob = |kind: &str, bytes: &[u8]| -> Result<Value> {
            let uploads = format!("{at}/blobs/uploads/");
            let begun = self.curl(&["-i", "-X", "POST", &uploads], b"")?;
            let mut heads = begun.lines().filter_map(|it| it.split_once(": "));
            let place = heads.find(|(name, _)| name.eq_ignore_ascii_case("location"));
            let (_, place) = place.context("the registry does not say where")?;
            let digest = format!("sha256:{}", sha256(bytes));
            let place = format!("{}&digest={digest}", place.trim());
            let plain = "Content-Type: application/octet-stream";
            self.curl(&["-X", "PUT", "-H", plain, &place], bytes)?;
            Ok(json!({"mediaType": kind, "digest": digest, "size": bytes.len()}))
        };
        let layers = layers.iter().map(|layer| {
            let packed = layer.starts_with(b"\x1f\x8b");
            let kind = "application/vnd.oci.image.layer.v1.tar";
            blob(
                &format!("{kind}{}", if packed { "+gzip" } else { "" }),
                layer,
            )
        });
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": blob("application/vnd.oci.image.config.v1+json", config)?,
            "layers": layers.collect::<Result<Vec<_>>>()?,
        });
        let kind = format!("Content-Type: {MANIFEST}");
        let place = format!("{at}/manifests/{tag}");
        let manifest = manifest.to_string();
        self.curl(&["-X", "PUT", "-H", &kind, &place], manifest.as_bytes())
            .map(drop)
    }

    fn curl(&self, arguments: &[&str], body: &[u8]) -> Result<String> {
        Tool::new("curl")
            .args(["--silent", "--show-error", "--fail-with-body"])
            .args([Path::new("--cacert"), &self.folder.join("ca.pem")])
            .args(["--data-binary", "@-"])
            .args(arguments)
            .input(body)
            .succeed()
    }
}

/// The addresses of a release's files, and of their checksums.
fn downloads(release: &Value) -> impl Iterator<Item = (&str, &str)> {
    let files = release["files"].as_array().into_iter().flatten();
    files.filter_map(|it| Some((it["address"].as_str()?, it["sums"].as_str()?)))
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Makers pack programs into folders that differ.
fn archive(programs: &[(&str, Vec<u8>)]) -> Result<Vec<u8>> {
    let folder = Folder::new("archive")?;
    let file = folder.path().join("programs.tar");
    let mut tar = tar::Builder::new(fs::File::create(&file)?);
    for (item, bytes) in programs {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o755);
        tar.append_data(
            &mut header,
            format!("some/folder/{}", name(item)),
            &bytes[..],
        )?;
    }
    tar.finish()?;
    Tool::new("gzip").args(["--fast"]).args([&file]).succeed()?;
    Ok(fs::read(file.with_extension("tar.gz"))?)
}
