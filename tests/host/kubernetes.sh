# shellcheck shell=sh disable=SC2154 # cache and the functions are those of ./x
# The releases of Kubernetes, CoreDNS, runc and restic that the tests' clusters run, from conda-forge. Read by ./x. tests/src/cluster/parts.rs finds them.
set -eu

# fetch_kubernetes NEED
fetch_kubernetes() {
    conda_forge "$cache/coredns-1.8.4" 'bin/*' \
        coredns=1.8.4=ha8f183a_0:c08a38880c25d4e5ac2be81f308530d3be55a25b7ee6cbeea67552a449273c7e || return
    conda_forge "$cache/runc-1.4.1" 'bin/*' \
        runc=1.4.1=hc050d84_0:6966bf948a415cb97c4858720245dfe7083d9ecbd3a5260671bb65f92c891250 || return
    conda_forge "$cache/restic-0.18.1" 'bin/*' \
        restic=0.18.1=ha8f183a_0:1e2d4fe6361205cc1e40282284fe616f504999368f5bed1a5791b670a63f451c || return
    case $1 in
        kubernetes)
            kubernetes_release GATEHOUSE_KUBE_DIR 1.34.3 h6950dcc_0 \
                631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907 \
                d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16 \
                1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e ;;
        kubernetes-previous)
            kubernetes_release GATEHOUSE_KUBE_PREVIOUS_DIR 1.33.4 hc050d84_0 \
                a961963d4f91b4763933e3ca79fe67572a9a3a3826b1dfea4e159d0aca2f4cb9 \
                9b18045f00f969cfd1691a7744bdd536e531c80b01178b73fadfc3fc181cb8aa \
                70e226ee1a834aa3d9d7010cdeebc5f51f52b0c370fb34e62a8ff1c8b4af32a1 ;;
        kubernetes-docker)
            kubernetes_release GATEHOUSE_KUBE_DOCKER_DIR 1.20.3 h77c71de_0 \
                c07bcde5402a2ce3a946e934b56d11f511618436dca3bdfedcc737c8ef6b5871 \
                e3fdca21b8ce74bca046f40e4113aefebf0704e76abd3d338882576d4350e6df \
                2cdc1c26c100a41cc7ce01fbe198bfc69e78ee49b7d93fff566239f10d81c9b3 ;;
    esac
}

fetch_helm() {
    conda_forge "$cache/helm-4.2.0" 'bin/*' \
        kubernetes-helm=4.2.0=h519d9b9_0:3ffe57d53a8e727ac8c896efad0c2cd334bda2aa9d79332a0b63beccbbff693b
}

# Traefik and helm, and the Gateway API's CRDs. No package has those, so they are downloaded from their release unless the cache has them.
fetch_gateway() (
    conda_forge "$cache/traefik-3.7.1" 'bin/*' \
        traefik=3.7.1=h1266ff2_0:3b807f754028a8c3df7e3f3abc88c441b33dc6d85601ec14faaca91b106a448a || exit
    fetch_helm || exit
    mkdir -p "$cache/gateway-api-1.5.1" && cd "$cache/gateway-api-1.5.1" || exit
    [ ! -f standard-install.yaml ] || exit 0
    address=https://github.com/kubernetes-sigs/gateway-api/releases/download/v1.5.1/standard-install.yaml
    curl --fail --location --silent --show-error --connect-timeout 10 --retry 5 --output "$$.yaml" "$address" ||
        die "this test needs a download: save $address in $PWD"
    check_sha256 "$$.yaml" 751002b3b91a87f7ae3bd2517c79a47a8d7ed6702901808a1cf9bd97d284f9b8
    mv "$$.yaml" standard-install.yaml
)

# kubernetes_release VARIABLE VERSION BUILD SERVER NODE CLIENT: the last three are the SHA-256 sums of its packages. If the
# environment variable names a directory, that is checked and nothing is downloaded.
kubernetes_release() {
    if own=$(printenv "$1") && [ -n "$own" ]; then
        for program in kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy; do
            [ -x "$own/$program" ] || die "$1=$own has no $program: add it, or unset $1"
        done
        return
    fi
    conda_forge "$cache/kubernetes-$2" 'bin/*' \
        "kubernetes-server=$2=$3:$4" "kubernetes-node=$2=$3:$5" "kubernetes-client=$2=$3:$6" ||
        die "Kubernetes $2 is missing: see the error above, or set $1 to a directory with its binaries"
}
