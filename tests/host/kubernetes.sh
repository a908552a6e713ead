# shellcheck shell=sh disable=SC2154 # root and the functions are those of ./x
# `./x kubernetes`: the five kube binaries that real clusters of the tests run; read by ./x, whose functions it uses.
# They are in no package that runs here, but Debian has their source, with everything that it needs. Built once into a folder
# that outlives this checkout. GATEHOUSE_KUBE_DIR names another folder, with binaries of any version, and nothing is built.
set -eu

KUBERNETES_BINARIES='kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy'
KUBERNETES_VERSION=1.20.2
KUBERNETES_SHA256=b83c0780efb182d928dc63d46488a847f161f04e40a94b96bf5247dd671ecdfc

kubernetes_folder() { echo "${GATEHOUSE_KUBE_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/gatehouse/kubernetes-$KUBERNETES_VERSION}"; }

# has_programs FOLDER PROGRAMS
has_programs() {
    for program in $2; do [ -x "$1/$program" ] || return 1; done
}

# Makes them unless they are there.
build_kubernetes() {
    [ -z "${GATEHOUSE_KUBE_DIR-}" ] || has_programs "$GATEHOUSE_KUBE_DIR" "$KUBERNETES_BINARIES" ||
        die "GATEHOUSE_KUBE_DIR=$GATEHOUSE_KUBE_DIR lacks one of: $KUBERNETES_BINARIES"
    build_once "$(kubernetes_folder)" "$KUBERNETES_BINARIES" 13
}

# What the provisioner is measured beside, of the same sources. No other test waits for it.
build_kubeadm() { build_once "${XDG_CACHE_HOME:-$HOME/.cache}/gatehouse/kubeadm-$KUBERNETES_VERSION" kubeadm 7; }

# build_once FOLDER PROGRAMS MINUTES. The folder gets its name last, so that half a build is none.
build_once() {
    folder=$1 names=$2
    if has_programs "$folder" "$names"; then echo "$folder" && return; fi
    mkdir -p "${folder%/*}" || return
    exec 8>"$folder.lock"
    flock --nonblock 8 || { say "waits for $folder, which is being built" && flock 8; }
    if ! has_programs "$folder" "$names"; then
        say "builds $names of Kubernetes $KUBERNETES_VERSION from Debian's source package: once, some $3 minutes on two cores"
        work=$folder.partial
        rm -rf "$work" "$folder"
        if ! { mkdir -p "$work" && (cd "$work" && kubernetes_from_source "$names") && mv "$work/bin" "$folder"; }; then
            exec 8>&-
            return 1
        fi
        rm -rf "$work"
    fi
    exec 8>&-
    echo "$folder"
}

# kubernetes_from_source PROGRAMS: in an empty folder. Ends with bin/ there.
kubernetes_from_source() {
    names=$1
    # A list of sources of its own: the machine's stays as it is.
    mkdir -p apt/lists/partial apt/cache || return
    key=/usr/share/keyrings/debian-archive-keyring.gpg mirror=${GATEHOUSE_MIRROR:-http://deb.debian.org/debian}
    echo "deb-src [signed-by=$key] $mirror bookworm main" >apt/sources || return
    set -- -q -o "Dir::Etc::SourceList=$PWD/apt/sources" -o Dir::Etc::SourceParts=/dev/null \
        -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt/cache" -o APT::Sandbox::User=root
    apt-get "$@" update && apt-get "$@" --download-only source kubernetes || return
    echo "$KUBERNETES_SHA256  $(ls ./*.orig.tar.gz)" | sha256sum --check || return
    mkdir -p go/src/k8s.io && tar -xzf ./*.orig.tar.gz -C go/src/k8s.io || return
    mv "go/src/k8s.io/kubernetes-$KUBERNETES_VERSION" go/src/k8s.io/kubernetes && cd go/src/k8s.io/kubernetes || return
    mend_reflect2 || return
    # shellcheck disable=SC2086 # one target a word
    env -u GOROOT -u GOFLAGS PATH="/usr/lib/go-1.19/bin:$PATH" GOPATH="$OLDPWD/go" GOCACHE="$OLDPWD/build" \
        GOPROXY=off CGO_ENABLED=0 KUBE_GIT_VERSION="v$KUBERNETES_VERSION" KUBE_GIT_COMMIT=debian \
        KUBE_GIT_TREE_STATE=clean KUBE_GIT_MAJOR=1 KUBE_GIT_MINOR=20 \
        make GOLDFLAGS='-s -w' WHAT="$(printf 'cmd/%s ' $names)" || return
    cd "$OLDPWD" && mkdir bin || return
    for program in $names; do cp -L "go/src/k8s.io/kubernetes/_output/bin/$program" bin/ || return; done
}

# This library calls a function inside Go as it was before 1.18. Since then the caller has to bring the memory for a map's iterator,
# twelve words; without it Go writes wherever a register points, and kubeadm crashes. Its `unsafe.Pointer` is sound here:
# eight pointers and four plain words are `hiter` of Go 1.19's runtime/map.go, and no other Go builds it.
mend_reflect2() {
    reflect2=vendor/github.com/modern-go/reflect2
    sed -i -e 's/^\(func mapiterinit(.*\)) \*hiter$/\1, it *hiter)/' \
        -e 's|// rest fields are ignored|pointers [6]unsafe.Pointer; rest [4]uintptr|' "$reflect2/unsafe_link.go" &&
        sed -i -e '/) UnsafeIterate(/a it := new(hiter); mapiterinit(type2.rtype, *(*unsafe.Pointer)(obj), it)' \
            -e 's/^\(\s*hiter: *\)mapiterinit.*/\1it,/' "$reflect2/unsafe_map.go"
}

# What clusters are upgraded to, and a current one: conda-forge has built them, for x86 alone. Where they cannot be had, clusters
# are only upgraded to another etcd, and the tests of a current one fail.
fetch_later_kubernetes() {
    fetch_kubernetes 1.21.2 \
        linux-64/kubernetes-server-1.21.2-h77c71de_0.tar.bz2:2fa5773051e42b38df8ef9a20485ebbe5920e1ce3789e38568b7121766a13005 \
        linux-64/kubernetes-node-1.21.2-h77c71de_0.tar.bz2:ae56d32808c3f3559629f88ad359a7814a04901822a91a0a41a2b97c3f513f01 &&
        fetch_kubernetes 1.34.3 \
            linux-64/kubernetes-server-1.34.3-h6950dcc_0.conda:631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907 \
            linux-64/kubernetes-node-1.34.3-h6950dcc_0.conda:d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16 \
            linux-64/kubernetes-client-1.34.3-h6950dcc_0.conda:1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e
}

# fetch_kubernetes VERSION PACKAGE:SHA256...
fetch_kubernetes() {
    version=$1
    shift
    conda_forge "${XDG_CACHE_HOME:-$HOME/.cache}/gatehouse/kubernetes-$version" 1 bin "$@" ||
        say "conda-forge's packages cannot be had: there is no Kubernetes $version here"
}
