//! Whether a node can reserve resources. A restarted kubelet admits its pods again and rejects those that no longer fit, so a
//! running node begins to reserve only once they do.

use std::collections::BTreeMap;

use config::plans::Size;

use super::host::lacks_for;
use crate::layout;
use crate::plan::{Seen, View};
use crate::render::admin::kubectl;
use crate::render::reserved::{self, Resources};

const QUESTION: &str = "requests";
/// kubelet's eviction threshold, which it keeps from pods too.
const EVICTION_MIB: u64 = 100;
/// What has to be left for pods on a host that is smaller than any size.
const MIN_ALLOCATABLE: Resources = Resources {
    cpu_millis: 250,
    memory_mib: 512,
};

/// What masters are asked: a line `NODE|CPU...|MEMORY...` for each pod that holds resources.
#[must_use]
pub fn questions() -> BTreeMap<String, Vec<String>> {
    let [cpu, memory] = ["cpu", "memory"].map(|it| {
        let requests = format!("resources.requests.{it}");
        format!(
            "{{.spec.containers[*].{requests}}} {{.spec.initContainers[*].{requests}}} {{.spec.{requests}}} \
             {{.spec.overhead.{it}}}"
        )
    });
    let output = format!(
        r#"-o=jsonpath={{range .items[*]}}{{.spec.nodeName}}|{cpu}|{memory}{{"\n"}}{{end}}"#
    );
    let running = "--field-selector=status.phase!=Succeeded,status.phase!=Failed";
    let line = ["get", "pods", "--all-namespaces", running, &output];
    [(QUESTION.to_owned(), kubectl(&line))].into()
}

/// The size whose reservations a node gets; `None`: none for now.
#[must_use]
pub fn size(view: &View<'_>, seen: &Seen<'_>) -> Option<Size> {
    decide(view, seen).ok()
}

/// Why a worker reserves nothing, and what to do about it.
pub(super) fn warning(view: &View<'_>, seen: &Seen<'_>) -> Option<String> {
    let reason = decide(view, seen).err().filter(|_| seen.role.is_worker())?;
    Some(format!(
        "it reserves no CPU or memory for its own units: {reason}"
    ))
}

fn decide(view: &View<'_>, seen: &Seen<'_>) -> Result<Size, String> {
    let (facts, machine) = (seen.facts, &seen.facts.machine);
    // A host that is about to grow keeps its reservations until it has.
    let has = |it: &Size| lacks_for(*it, machine.cpus, machine.memory_bytes).is_empty();
    let mut sizes = [Size::Large, Size::Medium].into_iter();
    let size = sizes.find(|it| *it <= seen.host.size && has(it));
    let size = size.unwrap_or(Size::Small);
    let kept = reserved::total(seen.role, size);
    let cpu_millis = (u64::from(machine.cpus) * 1000).saturating_sub(kept.cpu_millis);
    let memory_mib = (machine.memory_bytes >> 20).saturating_sub(kept.memory_mib + EVICTION_MIB);
    let fits = |it: Resources| it.cpu_millis <= cpu_millis && it.memory_mib <= memory_mib;
    if !fits(MIN_ALLOCATABLE) {
        return Err(format!(
            "the host is too small. Give it the resources of the size {size}"
        ));
    }
    let is_new = !facts.receipt.contains(&layout::program("kubelet"));
    if is_new || facts.receipt.contains(&reserved::mark()) {
        return Ok(size);
    }
    let requested = view.answer(QUESTION);
    let requested = requested.and_then(|it| requests(it, &seen.host.name));
    let requested = requested
        .ok_or("its pods' requests are unknown. Apply again once the API server responds")?;
    // The units use about half of what is reserved. If less than the other half is free, pods use more than they may keep.
    let has_room = facts.setup.available_memory_bytes >> 20 >= kept.memory_mib / 2 + EVICTION_MIB;
    if fits(requested) && has_room {
        return Ok(size);
    }
    Err(format!(
        "its pods request or use more than the {cpu_millis}m CPU and {memory_mib} MiB that would be left. Move some of them \
         and apply again"
    ))
}

/// An upper bound: init containers count as if they ran beside the others.
fn requests(answer: &str, node: &str) -> Option<Resources> {
    let (mut cpus, mut bytes) = (0.0, 0.0);
    let sum = |list: &str| list.split_whitespace().map(quantity).sum::<Option<f64>>();
    for line in answer.lines() {
        let (name, amounts) = line.split_once('|')?;
        let (cpu, memory) = amounts.split_once('|')?;
        if name == node {
            cpus += sum(cpu)?;
            bytes += sum(memory)?;
        }
    }
    Some(Resources {
        cpu_millis: (cpus * 1000.0).round() as u64,
        memory_mib: (bytes / f64::from(1 << 20)).ceil() as u64,
    })
}

/// A Kubernetes quantity: `100m`, `70Mi`, `1G`, `1e3`.
fn quantity(text: &str) -> Option<f64> {
    let number = text.trim_end_matches(|it: char| it.is_ascii_alphabetic());
    let power = |prefix: &str| {
        (1..)
            .zip(["K", "M", "G", "T", "P", "E"])
            .find(|it| it.1 == prefix)
    };
    let factor = match &text[number.len()..] {
        "" => 1.0,
        "m" => 1e-3,
        "k" => 1e3,
        suffix => match suffix.strip_suffix('i') {
            Some(prefix) => 1024_f64.powi(power(prefix)?.0),
            None => 1000_f64.powi(power(suffix)?.0),
        },
    };
    Some(number.parse::<f64>().ok()? * factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_summed_by_node_and_nonsense_is_unknown() {
        let answer = "w1|100m 1  |70Mi 1Gi  \nw2|4|8Gi\nw1|   |   \n|1|1\nw1|1e-1|1048576\n";
        let wanted = Resources {
            cpu_millis: 1200,
            memory_mib: 1095,
        };
        assert_eq!(requests(answer, "w1"), Some(wanted));
        assert_eq!(quantity("2G"), Some(2e9));
        assert_eq!(requests("w1|many|1", "w1"), None);
    }
}
