//! Under which reference containers use an image, as its own tar says it.

use std::fs::File;

use serde::Deserialize;

use super::place::Place;

/// One image of `manifest.json`, as `docker save` writes it.
#[derive(Deserialize)]
struct Saved {
    #[serde(rename = "RepoTags")]
    tags: Option<Vec<String>>,
}

/// `index.json` of an OCI layout.
#[derive(Deserialize)]
struct Index {
    manifests: Vec<Manifest>,
}

#[derive(Deserialize)]
struct Manifest {
    #[serde(default)]
    annotations: Annotations,
}

#[derive(Default, Deserialize)]
struct Annotations {
    /// The whole reference, as containerd and BuildKit write it.
    #[serde(rename = "io.containerd.image.name")]
    containerd: Option<String>,
    /// The whole reference (podman, skopeo) or just the tag (BuildKit).
    #[serde(rename = "org.opencontainers.image.ref.name")]
    name: Option<String>,
}

/// The one reference in a tar; `None` if it is a tar of something else.
///
/// # Errors
/// It is an image without a reference, or there are several in it.
pub(crate) fn reference(file: File) -> Result<Option<String>, String> {
    let place = Place::of_tar(file)?;
    let references = if place.held("manifest.json").is_some() {
        let images: Vec<Saved> = json(&place, "manifest.json")?;
        images
            .into_iter()
            .flat_map(|it| it.tags.unwrap_or_default())
            .collect()
    } else if place.held("oci-layout").is_some() {
        let index: Index = json(&place, "index.json")?;
        let whole = |name: &String| name.contains(['/', ':']);
        let reference = |it: Annotations| it.containerd.or(it.name.filter(whole));
        index
            .manifests
            .into_iter()
            .filter_map(|it| reference(it.annotations))
            .collect()
    } else {
        return Ok(None);
    };
    let references: Vec<String> = references;
    match references.as_slice() {
        [one] => Ok(Some(one.clone())),
        [] => Err("is an image without a name: save it by name and tag, not by its ID".to_owned()),
        several => Err(format!(
            "contains several images ({}): save each to its own file",
            several.join(", ")
        )),
    }
}

fn json<T: for<'de> Deserialize<'de>>(place: &Place, name: &str) -> Result<T, String> {
    let bytes = place.read_small(name)?;
    serde_json::from_slice(&bytes).map_err(|error| format!("has an invalid {name}: {error}"))
}
