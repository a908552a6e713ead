//! The test application's image. It is made from a binary inside the provisioner, so it needs no registry and always matches.

use std::io;

use agent::sha256;
use serde_json::json;

use crate::model::stack::official::Architecture;

const PROBE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/probe"));

/// Its name. No registry can have it (RFC 2606).
pub(super) const NAME: &str = "gatehouse.invalid/probe:verify";

/// The path of its only file.
pub(super) const BINARY: &str = "/probe";

/// An archive as `docker save` writes it.
pub(super) struct Image {
    pub(super) bytes: Vec<u8>,
    /// The digest of its configuration, under which containerd lists it too.
    pub(super) id: String,
}

impl Image {
    pub(super) fn new() -> io::Result<Self> {
        let layer = archive(&[(&BINARY[1..], PROBE)])?;
        let config = json!({
            "architecture": Architecture::OWN,
            "os": "linux",
            "config": {"Entrypoint": [BINARY, "serve"]},
            "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", sha256::of(&layer))]},
        })
        .to_string();
        let manifest =
            json!([{"Config": "config.json", "RepoTags": [NAME], "Layers": ["layer.tar"]}]);
        Ok(Self {
            id: format!("sha256:{}", sha256::of(&config)),
            bytes: archive(&[
                ("manifest.json", manifest.to_string().as_bytes()),
                ("config.json", config.as_bytes()),
                ("layer.tar", &layer),
            ])?,
        })
    }
}

fn archive(files: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = crate::model::bundle::header(0o755, bytes.len() as u64);
        tar.append_data(&mut header, name, *bytes)?;
    }
    tar.into_inner()
}
