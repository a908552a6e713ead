# shellcheck shell=sh disable=SC2154 # target and the functions are those of ./x
# The peers of `./x bench`: Debian testing's NGINX, HAProxy, Knot, curl and dnsperf with their libraries, and Caddy, unpacked into a root directory
# of their own and never installed. Read by ./x. Delete the directory to get newer versions.
set -eu

PEER_PACKAGES='nginx libnginx-mod-stream haproxy knot curl dnsperf'

unpack_peers() {
    unpack_debian_peers &&
        conda_forge "$target/peers/caddy" 'bin/*' \
            caddy=2.11.2=hfc2019e_0:b8bdc235d38389f7cce76b8f75ce36d47e3f5bb7af631883328d9793be350622
}

# Tests download in the background too, so a second call waits for the first.
unpack_peers_once() { mkdir -p "$target" && (flock 9 && unpack_peers) 9>"$target/peers.lock"; }

unpack_debian_peers() (
    [ "$(cat "$target/peers/packages" 2>/dev/null)" != "$PEER_PACKAGES" ] || exit 0
    new=$target/peers.partial
    mirror=$(debian_mirror) || exit
    rm -rf "$new" && mkdir -p "$new/apt/lists/partial" "$new/apt/archives/partial" && cd "$new" && : >apt/status || exit
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror testing main" \
        >apt/sources || exit
    set -- -q -o "Dir::Etc::SourceList=$new/apt/sources" -o Dir::Etc::SourceParts=/dev/null -o Dir::Etc::PreferencesParts=/dev/null \
        -o "Dir::State::Lists=$new/apt/lists" -o "Dir::State::Status=$new/apt/status" -o "Dir::Cache=$new/apt" -o APT::Sandbox::User=root
    # shellcheck disable=SC2086 # a list of words
    apt-get "$@" update && apt-get "$@" install --yes --download-only --no-install-recommends $PEER_PACKAGES || exit
    for package in apt/archives/*.deb; do dpkg-deb -x "$package" . || exit; done
    ln -s usr/lib/*-linux-gnu libraries && ln -s libraries/ld-linux*.so.? loader && echo "$PEER_PACKAGES" >packages &&
        rm -rf apt "$target/peers" && mv "$new" "$target/peers"
)
