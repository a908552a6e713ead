//! The CNI plugin that [binds a pod's addresses to its device](agent::pod_addresses).

use agent::component::{Component, File};
use agent::layout;

use super::{Context, empty, item, text};

/// The plugin's `type` in a CNI configuration.
pub(super) const PLUGIN: &str = "gatehouse-pod-addresses";

pub(super) fn component(context: &Context<'_>) -> Component {
    let script = format!("#!/bin/sh\nexec {}\n", command(context));
    Component {
        files: vec![
            item(context.stack.agent()),
            File {
                mode: 0o755,
                ..text(format!("{}/{PLUGIN}", plugins()), script)
            },
        ],
        ..empty("pod-addresses")
    }
}

/// The agent's command, for a shell.
pub(super) fn command(context: &Context<'_>) -> String {
    format!("{} pod-addresses", layout::program(context.stack.agent()))
}

/// Where CNI's plugins are.
pub(super) fn plugins() -> String {
    layout::program("cni")
}
