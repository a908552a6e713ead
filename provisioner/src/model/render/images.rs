//! Images that no host downloads: they come with the bundle, and the runtime takes them in.

use std::collections::BTreeSet;

use agent::component::{Component, File};
use agent::layout;
use config::cluster::Runtime;

use super::{Context, addons, empty, item};
use crate::model::stack::Stack;

/// What an image is called, by its item in the bundle. Empty if the bundle does not say.
pub(super) fn reference<'a>(context: &Context<'a>, item: &str) -> &'a str {
    context.images.get(item).map_or("", String::as_str)
}

/// Keeps kubelet's garbage collection from deleting an image. Docker has no equivalent.
const PINNED: &str = "io.cri-containerd.pinned";
/// A worker chooses how many it lists.
const MOST_UNPINNED: usize = 32;
/// Marks the images that we have pinned.
const OURS: &str = "gatehouse";

fn items(context: &Context<'_>) -> Vec<&'static str> {
    let of_addons = addons::enabled(context.spec, context.stack).flat_map(addons::Addon::images);
    ["images/pause.tar"].into_iter().chain(of_addons).collect()
}

pub(super) fn component(context: &Context<'_>) -> Component {
    let names = items(context);
    Component {
        commands: load(context, &names),
        files: names
            .iter()
            .map(|name| File {
                mode: 0o644,
                ..item(name)
            })
            .collect(),
        ..empty("images")
    }
}

/// Imports images in parallel, then pins them.
fn load(context: &Context<'_>, items: &[&str]) -> Vec<Vec<String>> {
    if items.is_empty() {
        return Vec::new();
    }
    let files = Vec::from_iter(items.iter().map(|it| layout::program(it))).join(" ");
    let for_each = ["sh", "-c", r#"echo "$0" | xargs -n 1 -P 0 "$@""#, &files].map(str::to_owned);
    let mut commands = vec![[for_each.to_vec(), import(context.stack)].concat()];
    if context.stack.runtime == Runtime::Containerd {
        let pin = |item: &&str| label(&full_name(reference(context, item)), ["pinned", "bundle"]);
        commands.extend(items.iter().map(pin));
    }
    commands
}

/// Sets [`PINNED`] and [`OURS`]; an empty value removes a label.
fn label(image: &str, [pinned, ours]: [&str; 2]) -> Vec<String> {
    ctr(&[
        "label",
        "--",
        image,
        &format!("{PINNED}={pinned}"),
        &format!("{OURS}={ours}"),
    ])
}

fn ctr(arguments: &[&str]) -> Vec<String> {
    let program = layout::program("ctr");
    let line = [
        &[program.as_str(), "--namespace=k8s.io", "images"],
        arguments,
    ]
    .concat();
    line.into_iter().map(str::to_owned).collect()
}

/// The command that lists images for [`repair`].
#[must_use]
pub fn list(stack: &Stack) -> Vec<String> {
    match stack.runtime {
        Runtime::Containerd => ctr(&["list", "--quiet", &format!("labels.{OURS}==bundle")]),
        Runtime::Docker => {
            let format = "--format={{.Repository}}:{{.Tag}}";
            vec![
                layout::program("docker"),
                "images".to_owned(),
                format.to_owned(),
            ]
        }
    }
}

/// The component with just the commands that a runtime with the `listed` images needs, and the reason. `None`: it needs none.
#[must_use]
pub fn repair(context: &Context<'_>, listed: &str) -> Option<(Component, String)> {
    let mut surplus: BTreeSet<String> = listed.lines().map(full_name).collect();
    let mut missing = items(context);
    missing.retain(|it| !surplus.remove(&full_name(reference(context, it))));
    let mut commands = load(context, &missing);
    if context.stack.runtime == Runtime::Containerd {
        commands.extend(
            surplus
                .iter()
                .take(MOST_UNPINNED)
                .map(|it| label(it, ["", ""])),
        );
    }
    let reason = match missing.is_empty() {
        true => "images of an earlier bundle are still pinned".to_owned(),
        false => format!(
            "the runtime lacks, or has not pinned, {}",
            missing.join(", ")
        ),
    };
    (!commands.is_empty()).then(|| {
        (
            Component {
                commands,
                ..component(context)
            },
            reason,
        )
    })
}

/// The command that succeeds if the runtime starts a container. With `may_lack_image`, also before the first import.
pub(crate) fn start_container(context: &Context<'_>, may_lack_image: bool) -> Vec<String> {
    const DOCKER: &str = r#""$1" version >/dev/null || exit; "$1" image inspect "$3" >/dev/null || exit "$4"
exec 9>/run/docker/gatehouse-check.lock && flock 9 || exit
"$1" rm --force gatehouse-check >/dev/null 2>&1
"$1" run --detach --network=none --name=gatehouse-check "$3" && "$1" rm --force gatehouse-check"#;
    let (script, client) = match context.stack.runtime {
        Runtime::Containerd => (include_str!("start_container.sh"), "ctr"),
        Runtime::Docker => (DOCKER, "docker"),
    };
    let (client, runc) = (layout::program(client), layout::program("runc"));
    let image = full_name(reference(context, "images/pause.tar"));
    let without_image = if may_lack_image { "0" } else { "1" };
    [
        "sh",
        "-c",
        script,
        "sh",
        &client,
        &runc,
        &image,
        without_image,
    ]
    .map(str::to_owned)
    .into()
}

/// Running containers call whichever runc is installed, so one that cannot even read their state would stop them.
pub(super) fn runc_trial(context: &Context<'_>) -> (String, Vec<String>) {
    let root = match context.stack.runtime {
        Runtime::Containerd => "/run/containerd/runc/k8s.io",
        Runtime::Docker => "/run/docker/runtime-runc/moby",
    };
    let script = r#""$2" --version && { [ ! -d "$1" ] || "$2" --root "$1" list --quiet; }"#;
    let command = ["sh", "-c", script, "sh", root].map(str::to_owned);
    (layout::program("runc"), command.into())
}

/// A reference as containerd stores it: `nginx:1` is `docker.io/library/nginx:1`.
fn full_name(reference: &str) -> String {
    match reference.split_once('/') {
        Some(("docker.io", rest)) => full_name(rest),
        Some((registry, _)) if registry.contains(['.', ':']) || registry == "localhost" => {
            reference.to_owned()
        }
        Some(_) => format!("docker.io/{reference}"),
        None => format!("docker.io/library/{reference}"),
    }
}

/// The command that takes an image in, but for its file.
pub fn import(stack: &Stack) -> Vec<String> {
    let containerd = stack.version("ctr");
    let (program, arguments): (_, &[&str]) = match stack.runtime {
        Runtime::Docker => ("docker", &["load", "--input"]),
        // Else it goes through the transfer service, which takes half as long again. Before 2.0 that is not the default.
        Runtime::Containerd if containerd.is_some_and(|it| it.major >= 2) => (
            "ctr",
            &["--namespace=k8s.io", "images", "import", "--local"],
        ),
        Runtime::Containerd => ("ctr", &["--namespace=k8s.io", "images", "import"]),
    };
    let mut line = vec![layout::program(program)];
    line.extend(arguments.iter().map(|&it| it.to_owned()));
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_references_are_completed_as_containerd_does() {
        for (short, full) in [
            ("nginx:1", "docker.io/library/nginx:1"),
            ("docker.io/nginx:1", "docker.io/library/nginx:1"),
            ("nginx/nginx-ingress:5", "docker.io/nginx/nginx-ingress:5"),
            ("registry.k8s.io/pause:3", "registry.k8s.io/pause:3"),
            ("localhost/a:1", "localhost/a:1"),
        ] {
            assert_eq!([full_name(short), full_name(full)], [full; 2]);
        }
    }
}
