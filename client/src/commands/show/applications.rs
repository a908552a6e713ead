//! A cluster's applications and the load of its nodes, as `show` prints them.

use tenant_api::{Applications, Node, UnreadyWorkload};

use crate::output::{one_line, table};

pub(super) fn size(bytes: u64) -> String {
    match bytes >> 20 {
        mebibytes @ ..1024 => format!("{mebibytes} MiB"),
        mebibytes if mebibytes % 1024 == 0 => format!("{} GiB", mebibytes / 1024),
        mebibytes => format!("{:.1} GiB", mebibytes as f64 / 1024.0),
    }
}

fn share(used: u64, total: u64) -> String {
    format!("{} of {}", size(used), size(total))
}

pub(super) fn nodes(nodes: &[Node]) -> String {
    let row = |node: &Node| {
        let usage = node.usage.map(|it| {
            [
                format!("{} % of {}", it.cpu_percent, it.cpus),
                share(it.memory_used_bytes, it.memory_bytes),
                share(it.disk_used_bytes, it.disk_bytes),
            ]
        });
        let [cpu, memory, disk] = usage.unwrap_or(["-"; 3].map(str::to_owned));
        [
            node.name.clone(),
            node.role.clone(),
            node.state.clone(),
            cpu,
            memory,
            disk,
        ]
    };
    table(
        ["NODE", "ROLE", "STATE", "CPU", "MEMORY", "DISK"],
        nodes.iter().map(row),
    )
}

/// Each part that is not empty starts with a blank line.
pub(super) fn describe(applications: &Applications) -> String {
    let Applications {
        urls,
        ports,
        unready,
        volumes,
        truncated,
        as_of,
    } = applications;
    let mut parts = Vec::from_iter(as_of.iter().map(|time| {
        one_line(&format!(
            "The last health check could not read the cluster. The following is as of {time}."
        )) + "\n"
    }));
    if !urls.is_empty() {
        parts.push(table(["URL"], urls.iter().map(|it| [it.clone()])));
    }
    if !ports.is_empty() {
        parts.push(table(
            ["SERVICE", "PUBLIC ADDRESS"],
            ports
                .iter()
                .map(|it| [it.service.clone(), it.address.clone()]),
        ));
    }
    if !volumes.is_empty() {
        let rows = volumes.iter().map(|volume| {
            let used = share(volume.used_bytes, volume.capacity_bytes);
            [
                volume.claim.clone(),
                used,
                format!("{} %", volume.percent()),
                volume
                    .inodes_percent
                    .map_or("-".to_owned(), |percent| format!("{percent} %")),
            ]
        });
        parts.push(table(["VOLUME", "USED", "FULL", "INODES USED"], rows));
    }
    parts.extend(unready.iter().map(workload));
    if *truncated {
        parts.push("Long lists are cut short; kubectl shows all entries.\n".to_owned());
    }
    parts.iter().flat_map(|it| ["\n", it]).collect()
}

fn workload(workload: &UnreadyWorkload) -> String {
    let UnreadyWorkload {
        kind,
        namespace,
        name,
        ready,
        wanted,
        ..
    } = workload;
    let mut lines = vec![format!(
        "{kind} {namespace}/{name} has {ready} of {wanted} pods ready."
    )];
    if let Some(pod) = &workload.pod {
        let reason = workload.reason.as_deref().unwrap_or("not ready");
        lines.push(format!("  {pod}: {reason}"));
    }
    lines.extend(workload.events.iter().map(|it| format!("  {it}")));
    if !workload.command.is_empty() {
        lines.push(format!("  For more, run `{}`", workload.command));
    }
    lines.iter().map(|it| one_line(it) + "\n").collect()
}
