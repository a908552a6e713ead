//! The CPU and memory that the pods on each node request.

use std::collections::BTreeMap;

use agent::storage::volume::quantity;

use crate::model::kube::Pod;
use crate::model::render::reserved::Resources;

/// CPUs and bytes by node; `None` for a node with a quantity that cannot be parsed.
#[derive(Clone, Debug)]
pub(crate) struct Requests(BTreeMap<String, Option<(f64, f64)>>);

impl Requests {
    pub(super) fn sum(pods: &[Pod]) -> Self {
        let sum = |list: &[String]| list.iter().map(|it| quantity(it)).sum::<Option<f64>>();
        let mut nodes = BTreeMap::new();
        for pod in pods.iter().filter(|it| !it.is_finished) {
            let (cpu, memory) = (&pod.cpu_requests, &pod.memory_requests);
            let total = nodes.entry(pod.node.clone()).or_insert(Some((0.0, 0.0)));
            *total = total.and_then(|(cpus, bytes)| Some((cpus + sum(cpu)?, bytes + sum(memory)?)));
        }
        Self(nodes)
    }

    /// An upper bound: init containers count as if they ran beside the others.
    #[must_use]
    pub(crate) fn of(&self, node: &str) -> Option<Resources> {
        let (cpus, bytes) = self.0.get(node).copied().unwrap_or(Some((0.0, 0.0)))?;
        Some(Resources {
            cpu_millis: (cpus * 1000.0).round() as u64,
            memory_mib: (bytes / f64::from(1 << 20)).ceil() as u64,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_summed_by_node_and_nonsense_is_unknown() {
        let requests = |output: &str, node: &str| {
            let rows = output
                .lines()
                .map(|it| format!("a|b|{it}\n").replace('|', "\t"));
            Requests::sum(&crate::model::kube::pods().parse(&String::from_iter(rows))?).of(node)
        };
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
