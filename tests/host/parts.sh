# shellcheck shell=sh disable=SC2154 # root, cache and the functions are those of ./x
# The programs that clusters of the tests run beside Kubernetes' own (kubernetes.sh), unpacked from Debian's packages and
# never installed: the machine keeps its kubectl, and no server starts. Read by ./x, whose functions it uses.
#
# In the folder, `stable` and `newer` are roots with what the packages of each list hold, such as stable/usr/bin/etcd, and a
# file `packages` with their versions. The folder's name says of which recipe it is. It outlives this checkout.
set -eu

# Debian 12: what the hosts run, with the libraries that a minimal root lacks.
PARTS_STABLE='etcd-server etcd-client containerd runc containernetworking-plugins docker.io kubernetes-client busybox-static
    nginx nginx-common libnginx-mod-stream libssl3 libpcre2-8-0 zlib1g libcrypt1 conntrack libnetfilter-conntrack3 libnfnetlink0 libmnl0'
# Debian 14 before and after its release, with the versions that the tests passed with. All but runc run on Debian 12. The
# archive keeps only the latest version of a package, so another one is used too, and named whenever tests run.
PARTS_NEWER='etcd-server=3.5.30 etcd-client=3.5.30 kubectl=1.36.4 containerd=2.1.9 runc=1.3.6 containernetworking-plugins=1.9.1'
# Debian 14: an NGINX with `keepalive_min_timeout` (1.27.4), as in F5's image, and its libraries. They go into `nginx`.
PARTS_NGINX='nginx libnginx-mod-stream libc6 libssl3t64 libpcre2-8-0 zlib1g libzstd1 libcrypt1'
# Before 3.5.20 a promoted learner is not stored as a voter; Debian 13 has 3.5.16.
PARTS_NEWER_ETCD=3.5.30

# Names each package of the newer suite whose upstream version is not the tested one.
untested_parts() {
    parts=$(parts_folder) && [ -d "$parts" ] || return 0
    for tested in $PARTS_NEWER; do
        offered=$(sed -n "s/^${tested%=*} //p" "$parts/newer/packages")
        case ${offered#*:} in "${tested#*=}"[-+~]*) continue ;; esac
        echo "x: Debian forky has ${tested%=*} $offered; the tests passed with ${tested#*=}. Suspect it if a test that runs it fails;" \
            "if none does, update PARTS_NEWER in tests/host/parts.sh"
    done
}

parts_folder() {
    recipe=$(sha256sum "$root/tests/host/parts.sh" | cut -c 1-12) || return
    echo "$cache/parts-$recipe"
}

# Makes it unless it is there. It gets its name last, so that half of it is none.
build_parts() {
    parts=$(parts_folder) || return
    if [ -d "$parts" ]; then return; fi
    mkdir -p "${parts%/*}" || return
    exec 7>"$parts.lock"
    flock 7
    if ! [ -d "$parts" ]; then
        say "unpacks Debian packages for the tests' clusters: 100 MB, once, about a minute"
        rm -rf "$parts.partial"
        if ! { mkdir "$parts.partial" && (cd "$parts.partial" && unpack_parts) && sync -f "$parts.partial" &&
            mv "$parts.partial" "$parts"; }; then
            exec 7>&-
            return 1
        fi
    fi
    exec 7>&-
}

# In an empty folder. It uses the machine's mirror with suites and a state of its own, so the machine's stay as they are.
unpack_parts() {
    mirror=$(debian_mirror) && mkdir -p apt/lists/partial apt/cache && : >apt/status || return
    for suite in bookworm forky; do
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main"
    done >apt/sources || return
    set -- -q -o "Dir::Etc::SourceList=$PWD/apt/sources" -o Dir::Etc::SourceParts=/dev/null -o Dir::Etc::PreferencesParts=/dev/null \
        -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::State::Status=$PWD/apt/status" -o "Dir::Cache=$PWD/apt/cache" \
        -o APT::Sandbox::User=root -o Acquire::Languages=none -o Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false
    apt-get "$@" update || return
    # shellcheck disable=SC2086 # lists of words
    unpack_suite stable bookworm $PARTS_STABLE -- "$@" || return
    # shellcheck disable=SC2086
    unpack_suite newer forky $PARTS_NEWER -- "$@" || return
    # shellcheck disable=SC2086
    unpack_suite nginx forky $PARTS_NGINX -- "$@" || return
    rm -rf apt
    for program in 'etcd --version' 'etcdctl version' 'kubectl version --client' 'containerd --version'; do
        # shellcheck disable=SC2086 # a command and its arguments
        newer/usr/bin/$program >/dev/null ||
            { echo "x: ${program%% *} from Debian forky does not start here. Unpacked: $(paste -sd, newer/packages). Tested: $PARTS_NEWER"; return 1; }
    done
    found=$(newer/usr/bin/etcd --version | sed -n 's/^etcd Version: //p') || return
    at_least "$found" "$PARTS_NEWER_ETCD" || { echo "x: etcd $found is older than $PARTS_NEWER_ETCD"; return 1; }
}

# unpack_suite FOLDER SUITE PACKAGE... -- OPTION...
unpack_suite() {
    into=$PWD/$1 suite=$2
    shift 2
    packages=
    while [ "$1" != -- ]; do packages="$packages ${1%=*}/$suite" && shift; done
    shift
    mkdir "$into" apt/packages || return
    # shellcheck disable=SC2086 # one package a word
    (cd apt/packages && apt-get "$@" download $packages) || return
    for package in apt/packages/*.deb; do
        dpkg-deb -x "$package" "$into" || return
        # shellcheck disable=SC2016 # for dpkg-deb to fill in
        dpkg-deb --show --showformat='${Package} ${Version}\n' "$package" >>"$into/packages" || return
    done
    rm -rf apt/packages "$into/usr/share/man" "$into/usr/share/locale" "$into/usr/share/bash-completion"
}
