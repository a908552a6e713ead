//! Reads a file out of an image's layers.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Component, Path};

use anyhow::{Context as _, Result, anyhow, bail};
use flate2::read::MultiGzDecoder;
use serde_json::Value;

use super::place::{self, Place};

/// How deep the indexes of an OCI layout may nest.
const DEEPEST_INDEX: usize = 4;

/// Copies the file that `is_wanted` accepts, by its path without a leading slash. The uppermost layer that has one counts.
/// Returns whether there was one.
pub(crate) fn extract(
    image: File,
    is_wanted: impl Fn(&Path) -> bool,
    output: &mut impl Write,
) -> Result<bool> {
    let place = Place::of_tar(image).map_err(anyhow::Error::msg)?;
    for layer in parts(&place)?.layers.iter().rev() {
        let mut start = Vec::new();
        place.reader(layer)?.take(8).read_to_end(&mut start)?;
        let bytes = io::BufReader::new(place.reader(layer)?);
        let bytes: Box<dyn Read> = match place::compression(&start) {
            None => Box::new(bytes),
            Some("gzip") => Box::new(MultiGzDecoder::new(bytes)),
            Some(other) => bail!("its layers are compressed with {other}: save it with gzip"),
        };
        for entry in tar::Archive::new(bytes).entries()? {
            let mut entry = entry?;
            let path = entry.path()?;
            let parts = path.components();
            let path: std::path::PathBuf = parts
                .filter(|it| matches!(it, Component::Normal(_)))
                .collect();
            if entry.header().entry_type().is_file() && is_wanted(&path) {
                io::copy(&mut entry, output)?;
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The architecture of an image as `uname -m` prints it; `None` if the image does not say.
pub(super) fn architecture(image: File) -> Option<String> {
    let place = Place::of_tar(image).ok()?;
    let config = place.read_small(&parts(&place).ok()?.config?).ok()?;
    let config: Value = serde_json::from_slice(&config).ok()?;
    let name = match config["architecture"].as_str()? {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        other => other,
    };
    Some(name.to_owned())
}

/// Names in an image's archive.
struct Parts {
    config: Option<String>,
    /// Lowest first.
    layers: Vec<String>,
}

/// From Docker's `manifest.json`, or else from an OCI layout.
fn parts(place: &Place) -> Result<Parts> {
    let json = |name: &str| -> Result<Value> {
        let bytes = place.read_small(name).map_err(anyhow::Error::msg)?;
        serde_json::from_slice(&bytes).with_context(|| name.to_owned())
    };
    if place.held("manifest.json").is_some() {
        let manifest = json("manifest.json")?;
        return Ok(Parts {
            config: manifest[0]["Config"].as_str().map(str::to_owned),
            layers: serde_json::from_value(manifest[0]["Layers"].clone())?,
        });
    }
    let blob = |it: &Value| {
        Some(format!(
            "blobs/{}",
            it["digest"].as_str()?.replace(':', "/")
        ))
    };
    let mut document = json("index.json")?;
    for _ in 0..DEEPEST_INDEX {
        // An index may list platforms that were not saved, and attestations.
        let manifests = document["manifests"].as_array().into_iter().flatten();
        let mut names = manifests
            .filter(|it| it["platform"]["os"] != "unknown")
            .filter_map(blob);
        let saved = names.find(|it| place.held(it).is_some());
        document = json(&saved.context("its index lists no saved image")?)?;
        if let Some(layers) = document["layers"].as_array() {
            return Ok(Parts {
                config: blob(&document["config"]),
                layers: layers.iter().filter_map(blob).collect(),
            });
        }
    }
    Err(anyhow!("its indexes nest more than {DEEPEST_INDEX} deep"))
}

/// The text of a file in an image's root directory.
pub(super) fn text(image: File, name: &str) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let exists = extract(image, |it| it == Path::new(name), &mut bytes)?;
    anyhow::ensure!(exists, "it has no /{name}");
    String::from_utf8(bytes).map_err(|_| anyhow::anyhow!("/{name} is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use serde_json::json;

    use super::*;
    use crate::model::bundle::create::header;

    fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        for (name, bytes) in files {
            let mut header = header(0o644, bytes.len() as u64);
            tar.append_data(&mut header, name, *bytes).unwrap();
        }
        tar.into_inner().unwrap()
    }

    fn read(files: &[(&str, &[u8])], path: &str) -> Result<Option<Vec<u8>>> {
        let mut image = tempfile::tempfile().unwrap();
        image.write_all(&archive(files)).unwrap();
        io::Seek::rewind(&mut image).unwrap();
        let mut found = Vec::new();
        let exists = extract(image, |it| it == Path::new(path), &mut found)?;
        Ok(exists.then_some(found))
    }

    #[test]
    fn the_uppermost_file_is_found_in_both_layouts() {
        let lower = archive(&[("a", b"old"), ("b", b"kept")]);
        let mut upper = GzEncoder::new(Vec::new(), Compression::fast());
        let newer = archive(&[("etc/a", b"other"), ("./a", b"new")]);
        upper.write_all(&newer).unwrap();
        let upper = upper.finish().unwrap();
        let blobs = [("blobs/sha256/1", &lower[..]), ("blobs/sha256/2", &upper)];

        let docker = json!([{"Layers": [blobs[0].0, blobs[1].0]}]).to_string();
        let digests = |all: &[&str]| -> Vec<Value> {
            let digest = |it| json!({"digest": format!("sha256:{it}")});
            all.iter().map(digest).collect()
        };
        let top = json!({"manifests": digests(&["index"])}).to_string();
        let index = json!({"manifests": digests(&["arm", "amd"])}).to_string();
        let manifest = json!({"layers": digests(&["1", "2"])}).to_string();
        let oci = [
            ("index.json", top.as_bytes()),
            ("blobs/sha256/index", index.as_bytes()),
            ("blobs/sha256/amd", manifest.as_bytes()),
        ];
        for layout in [&[("manifest.json", docker.as_bytes())][..], &oci] {
            let files = [layout, &blobs].concat();
            assert_eq!(read(&files, "a").unwrap().unwrap(), b"new");
            assert_eq!(read(&files, "b").unwrap().unwrap(), b"kept");
            assert_eq!(read(&files, "c").unwrap(), None);
        }
    }
}
