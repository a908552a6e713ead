# shellcheck shell=sh disable=SC2154 # target and the functions are those of ./x
# The page of results that the drill `kubeadm` measures. Read by ./x.
set -eu

# From here on, tests write what they measure into $found.
collect_results() {
    found=$target/results
    rm -f "$found/kubeadm.md"
    mkdir -p "$found"
    export GATEHOUSE_RESULTS="$found"
}

provisioner_page() { kubeadm_page >docs/results/provisioner.md; }

kubeadm_page() {
    cat <<'TEXT'
# Creating a cluster, beside kubeadm

The provisioner and kubeadm start from bare hosts, and install the same binaries on the same machine, one after the other. Values are
medians of five runs, with the range of the ratios in parentheses. A ratio below 1 means that the provisioner is faster.

TEXT
    printf '| Kubernetes | operation | nodes ready | finished | kubeadm | nodes ready / kubeadm | finished / kubeadm |\n|---|---|---|---|---|---|---|\n'
    cat "$found/kubeadm.md"
    cat <<'TEXT'

kubeadm is finished when all nodes are ready. By that point, `provisioner apply` has also set up etcd encryption, etcd authentication and
the [node guards](../operator/clusters/firewall.md). It then installs DNS, the ingress controller and routes, and checks all hosts again. The rerun compares `apply` with
`kubeadm upgrade apply` to the same version.

## Method

Hosts are Debian systems with systemd and sshd, in namespaces on one machine. etcd, containerd and Kubernetes are real; flannel and the
ingress controller are test doubles. A script (`tests/src/cluster/kubeadm.sh`) prepares kubeadm's hosts in parallel, uses host routes as
the pod network, and does not wait for kube-proxy.
TEXT
    # shellcheck disable=SC2016 # Markdown
    printf '\nMeasured by `./x test drills kubeadm` at commit %s, on Linux %s with %s cores.\n' "$(git rev-parse --short HEAD)" "$(uname -r)" "$(nproc)"
}
