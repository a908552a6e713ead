# shellcheck shell=sh disable=SC2154 # target and the functions are those of ./x
# `./x results`: pages of docs/results, made of what tests counted. Read by ./x.
set -eu

results() {
    case ${1-} in
        nodeguard)
            needs='guard hosts second-guard' page=nodeguard_page
            filter="$(modules guard isolation) + $(modules long mutants floods boots)" ;;
        registry-drills)
            needs='edge etcd nftables:nft' page=registry_drills_page
            filter="$(modules registry drills stolen tickets) + $(modules router virtual_address) + $(modules long storm)" ;;
        *) wrong "results: choose nodeguard or registry-drills" ;;
    esac
    require_root
    prepare "nextest $needs" --all-targets
    collect_results
    # One at a time: the pages state times.
    run_tests "$filter" --test-threads 1
    stage page "$page"
    finish
}

# From here on, tests write what they count into $found.
collect_results() {
    found=$target/results
    rm -rf "$found"
    mkdir -p "$found"
    export GATEHOUSE_RESULTS="$found"
}

# counted PART...: all of these are among the results.
counted() {
    for name; do [ -s "$found/$name.md" ] || { echo "x: there is no $found/$name.md"; return 1; }; done
}

# written_by COMMAND: where the numbers of a page come from.
written_by() {
    cat <<TEXT

Written by \`./x $1\`, on $(date -u +%Y-%m-%d) at commit
$(git rev-parse --short HEAD), Linux $(uname -r), $(nproc) cores. Raw numbers are left in \`target/results\`.
TEXT
}

nodeguard_page() {
    # shellcheck disable=SC2046 # names without spaces
    set -- $(printf 'nodeguard-%s ' boot conditions elements floods matrix rules tables)
    counted "$@" || return
    {
        echo '# nodeguard: who reached which port'
        written_by 'results nodeguard'
        section 'The matrix' nodeguard-matrix <<'TEXT'
Every case is sent for real, by clients and as crafted frames, in network namespaces with kube-proxy-like DNAT, masquerade
and a VXLAN device: nodes, routers, strangers, pods of this and of another tenant, Services of a tenant pointed at isolated
ports. A case passes if the packet comes out where it should, or if exactly the expected counter rises. With the guard off
everything gets through. BPF alone is asked only what it can see: not what a Service turned towards a node, nor by which
device a source should have come.
TEXT
        section 'Without any one rule' nodeguard-rules <<'TEXT'
Each rule of the compiled rulesets taken out on all nodes; the first case that then fails.
TEXT
        section 'Without any one condition of a rule' nodeguard-conditions <<'TEXT'
Two conditions only save time: a later chain asks again.
TEXT
        printf '\nOf %s elements of sets and %s entries of the BPF tables, each taken out alone, each is missed by some case.\n' \
            "$(tail -n +3 "$found/nodeguard-elements.md" | wc -l)" "$(tail -n +3 "$found/nodeguard-tables.md" | wc -l)"
        section 'Under a flood' nodeguard-floods <<'TEXT'
A stranger sends to isolated TCP and UDP ports over IPv4 and IPv6 while the guard changes. What gets through is counted by
a chain of somebody else. A peer echoes data at the same time. In the rows of mishaps and of the link a third of the frames
goes to an address that the node has only for moments.
TEXT
        section 'Boots' nodeguard-boot <<'TEXT'
On a host with systemd: floods begin before its network does. Counted inside by a table of its own, and outside by what the
stranger is answered.
TEXT
    } >docs/results/nodeguard.md
}

registry_drills_page() {
    set -- edge-clients-move registry-drills registry-stolen registry-stolen-load registry-storm registry-storm-load \
        registry-tickets
    counted "$@" || return
    {
        echo '# Drills on the route registry and the edge'
        written_by 'results registry-drills'
        cat <<'TEXT'

Every host is a network namespace: three members of etcd, three routers, tenants' workers with NGINX and a registrar beside each,
clients. Everything is a debug build, and all of it shares the cores above, so times are those of a busy machine.

Clients send 40 requests a second each, know every router's address (but for the virtual address) and do as browsers do. A GET is
asked again at the next address as long as no byte of its answer has come: it has failed when no address is left, and a drill
passes with none. What cannot be asked again is counted apart: a POST that was sent and not answered, and an answer that had
begun and broke.
TEXT
        section 'Something fails' registry-drills <<'TEXT'
Announcements hold for 5 s and are renewed every second. Every tenth request is a POST. No answer came from another tenant. What
lapses is counted from the last renewal that was accepted, up to the last moment at which any router was seen with it; beside it
stands a lease of etcd that no router knows, renewed last a moment later: what is left is the routers' own. Clocks that are wrong
are routers' and registrars', by what their logs say; etcd's are not changed. Where a worker's host dies, clients would wait
20 s for an answer.
TEXT
        section 'A thousand registrars' registry-storm <<'TEXT'
20 tenants with 50 registrars each begin at the same moment, all with the first router: 1,020 names. Announcements hold for 30 s and
are renewed every 10 s; when all registrars are killed, everything is to be gone 1 s after a lease of etcd that no router knows and
that was renewed after all of theirs. They are the registrar as a library, 50 in a process: a thousand processes of a debug build
would take 12 GB. A batch is one change of a router's table, counted at all three; 429 and 5xx are calls that came too soon and
were made again.
TEXT
        section 'Meanwhile, clients of other tenants' registry-storm-load <<'TEXT'
Of two tenants that have nothing to do with the thousand; every tenth request is a POST.
TEXT
        section 'A stolen credential' registry-stolen <<'TEXT'
Every call of the API's document is aimed at the things of tenant acme with what was stolen from tenant globex, at all three routers.
Afterwards the store holds what it held, byte for byte, and routers' tables are the same. Refused changes are in the audit log,
calls of nobody are not.
TEXT
        section 'Meanwhile, clients of both tenants' registry-stolen-load <<'TEXT'
Every tenth request is a POST. No answer came from the other tenant.
TEXT
        section 'Session tickets' registry-tickets <<'TEXT'
Sessions that openssl began at one router and offers to the others. A rotation is forced by deleting the key that time would end.
TEXT
        section 'Clients move to another router' edge-clients-move <<'TEXT'
GETs only. With a virtual address a client has one address, and asks again until it is answered. docs/high-availability.md says what
to choose.
TEXT
    } >docs/results/registry-drills.md
}

provisioner_page() {
    { printf '| change | took | longest gap between writes | writes | lost | pages | failed | orders | failed |\n|---|---|---|---|---|---|---|---|---|\n'
        cat "$found"/provisioner-use-*.md; } >"$found/provisioner-changes.md"
    { printf '| mishap | what is said | what mends it |\n|---|---|---|\n'
        cat "$found"/provisioner-mishap-*.md; } >"$found/provisioner-mishaps.md"
    counted provisioner-changes provisioner-mishaps provisioner-kubeadm provisioner-kubeadm-current || return
    cp "$found"/provisioner-kubeadm*.svg docs/results/ || return
    { printf '| Kubernetes | | nodes ready | all done | kubeadm | ratio until ready | ratio until done |\n|---|---|---|---|---|---|---|\n'
        cat "$found/provisioner-kubeadm.md" "$found/provisioner-kubeadm-current.md"; } >"$found/provisioner-beside.md"
    {
        echo '# Drills on clusters and their provisioner'
        written_by 'test drills'
        cat <<'TEXT'

Hosts are Debians with systemd and sshd in namespaces of one machine, with real etcd, containerd and Kubernetes; flannel and the
ingress controller are doubles.
TEXT
        section 'While people use the cluster' provisioner-changes <<'TEXT'
One after the other, somebody asks for a page through the router, sends an order there by POST, which nobody repeats, and writes an
object through the API. A write that fails is repeated; in the end every one that was acknowledged is looked for. The page comes from
two pods, of which a disruption budget keeps one. "killed after each step" is the provisioner, which somebody starts again each time. An upgrade goes from Kubernetes 1.33
and etcd 3.4 to 1.34 and 3.5. With a single master nobody writes while that one restarts.
TEXT
        section 'What goes wrong' provisioner-mishaps <<'TEXT'
One after the other, in a cluster that begins with three masters and a worker. Afterwards it is well, and what was written
before is there.
TEXT
        section 'Beside kubeadm' provisioner-beside <<'TEXT'
The same programs, on the same machine, one tool after the other, from bare hosts on: medians of five runs, with the least and the
greatest ratio. Both take Docker with Kubernetes 1.20, and containerd with a current one. kubeadm is done once all nodes are ready.
`provisioner apply` has an encrypted etcd with accounts and node guards by then, goes on with DNS, the ingress controller and routes, and
looks at all hosts again. "Once more" is `apply` again, and `kubeadm upgrade apply` with the same version.

A script (`tests/src/cluster/kubeadm.sh`) prepares kubeadm's hosts at the same time, and routes between hosts are its pods' network.
Nobody waits for its kube-proxy, a pod that Docker does not start where the machine lacks `CAP_SYS_RESOURCE`. Where the time of the
last run goes: [with 1.20](provisioner-kubeadm.svg), and [with a current Kubernetes](provisioner-kubeadm-current.svg).
TEXT
    } >docs/results/provisioner.md
}

# section TITLE NAME: a part of the page: what is read, then the part's file among the results.
section() {
    printf '\n## %s\n\n' "$1"
    cat
    echo
    cat "$found/$2.md"
}
