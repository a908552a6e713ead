# shellcheck shell=sh disable=SC2154 # cache is that of ./x
# Programs that come from conda-forge's packages, for x86 alone: each is pinned by its SHA-256, and unpacked into a folder that
# outlives this checkout. Read by ./x.
set -eu

# conda_forge FOLDER STRIP PATTERN PACKAGE:SHA256...: makes the folder, whole or not at all, unless it is there. It gets the
# packages' files that match, without the first STRIP parts of their paths.
conda_forge() (
    folder=$1 strip=$2 pattern=$3 work=$1.partial
    shift 3
    [ "$(uname -m)" = x86_64 ] || die "${folder##*/}: conda-forge's pinned build is for x86_64, and this is $(uname -m)"
    mkdir -p "${folder%/*}" || exit
    exec 6>"$folder.lock"
    flock 6
    [ ! -d "$folder" ] || exit 0
    trap 'rm -rf "$work"' EXIT
    rm -rf "$work" && mkdir -p "$work/files" && cd "$work" || exit
    for package; do
        address=https://conda.anaconda.org/conda-forge/${package%:*}
        file=${address##*/}
        curl --fail --location --silent --show-error --connect-timeout 10 --retry 5 --remote-name "$address" ||
            die "cannot download $address: check the network and try again"
        echo "${package#*:}  $file" | sha256sum --check --status || die "$address does not have the pinned SHA-256: check your proxy"
        case $file in
            # An archive of archives.
            *.conda) bsdtar -xOf "$file" 'pkg-*' ;;
            *) cat "$file" ;;
        esac | bsdtar -x --no-same-owner --strip-components "$strip" -C files -f - "$pattern" || exit
        rm "$file"
    done
    mv files "$folder"
)
