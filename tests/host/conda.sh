# shellcheck shell=sh disable=SC2154 # cache is that of ./x
# Programs from conda-forge, for x86 only. Each is pinned by its SHA-256, and kept in a directory that outlives this checkout.
# Read by ./x.
set -eu

# conda_forge DIRECTORY PATTERN NAME=VERSION=BUILD:SHA256...: unless the directory exists, creates it in one step from the
# packages' files that match the pattern. Their dependencies are not installed.
conda_forge() (
    directory=$1 pattern=$2 work=$1.partial
    shift 2
    [ ! -d "$directory" ] || exit 0
    [ "$(uname -m)" = x86_64 ] || die "${directory##*/}: conda-forge's pinned build is for x86_64, and this is $(uname -m)"
    require_micromamba
    mkdir -p "${directory%/*}" "$cache" || exit
    exec 6>"$cache/micromamba.lock"
    flock 6
    [ ! -d "$directory" ] || exit 0
    trap 'rm -rf "$work"' EXIT
    rm -rf "$work" && mkdir -p "$work/files" || exit
    # shellcheck disable=SC2046 # a list of words
    micromamba create --yes --quiet --root-prefix "$cache/micromamba" --prefix "$work/prefix" --override-channels \
        --channel conda-forge --no-deps $(printf '%s\n' "$@" | cut -d : -f 1) ||
        die "micromamba could not install ${directory##*/}: see its error above"
    for package; do
        # micromamba has compared the download with the sum that it records here.
        grep -q "\"sha256\": \"${package#*:}\"" "$work/prefix/conda-meta/$(echo "${package%:*}" | tr '=' -).json" ||
            die "${package%:*} does not have the pinned SHA-256: check your conda mirror"
    done
    # shellcheck disable=SC2086 # a pattern
    mv "$work/prefix"/$pattern "$work/files" && mv "$work/files" "$directory"
)

require_micromamba() {
    command -v micromamba >/dev/null ||
        die "micromamba is not installed: see https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html"
}
