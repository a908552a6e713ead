//! Images that no host downloads: they come with the bundle, and the runtime takes them in.

use config::cluster::Runtime;

use super::{Context, empty, item};
use crate::component::{Component, File};
use crate::layout;
use crate::stack::{Stack, ingress};

/// What an image is called, by its item in the bundle. Empty if the bundle does not say.
pub(super) fn reference<'a>(context: &Context<'a>, item: &str) -> &'a str {
    context.images.get(item).map_or("", String::as_str)
}

pub(super) fn component(context: &Context<'_>) -> Component {
    let mut names = vec!["images/pause.tar", "images/dns.tar"];
    names.extend(context.stack.ingress.iter().map(|it| ingress::image(*it)));
    if context.stack.linkerd {
        names.extend(["images/linkerd-controller.tar", "images/linkerd-proxy.tar"]);
    }
    let load = |name: &&str| {
        let mut line = import(context.stack);
        line.push(layout::program(name));
        line
    };
    Component {
        commands: names.iter().map(load).collect(),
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
