//! A template for new add-ons. Only tests compile it.

use serde_json::json;

use super::{Addon, Enabled, Input};
use crate::model::render::manifest::{Manifest, object};

const NAME: &str = "example";
const IMAGE: &str = "images/example.tar";

pub(super) const ADDON: Addon = Addon {
    name: NAME,
    enabled: Enabled::Switch { default: true },
    components: &[NAME],
    manifest: |input| Some(manifest(input)),
};

fn manifest(input: &Input<'_>) -> Manifest {
    let labels = json!({"app": NAME});
    let pod = json!({"containers": [{"name": NAME, "image": input.image(IMAGE)}]});
    let set = json!({"spec": {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }});
    Manifest {
        name: NAME,
        objects: vec![object(
            ["apps/v1", "StatefulSet"],
            Some("kube-system"),
            NAME,
            set,
        )],
    }
}
