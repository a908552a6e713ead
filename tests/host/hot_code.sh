# shellcheck shell=sh disable=SC2154 # root, target, scratch and the functions are those of ./x
# `./x hot-code`: lists the functions that a router runs, for the linker to group. Read by ./x.
set -eu

hot_code() {
    # shellcheck disable=SC2086
    set_up rust $NEEDS_BUILD valgrind:valgrind
    stage 'build for release' build_shipped
    # Sampling would miss what runs only once, and that takes as much memory.
    strip --strip-debug -o "$scratch/router" "$target/release/router"
    cat >"$scratch/traced" <<SCRIPT
#!/bin/sh
exec valgrind --quiet --tool=callgrind --demangle=no --compress-strings=no --callgrind-out-file='$scratch/calls.%p' '$scratch/router' "\$@"
SCRIPT
    chmod +x "$scratch/traced"
    stage trace "$root/x" bench router --router "$scratch/traced" --contenders router --rounds 1 --seconds 0.1 --out "$scratch" \
        --rows mtls-h1,mtls-body-h1,mtls-body-h2,mtls-body-h3,redirect,body-h1,handshake,handshake-tls12,passthrough
    function_patterns "$scratch"/calls.* >router/hot-code.txt
    finish
}

# Wildcards replace what changes with the dependencies: the hashes of crates, the back references of Rust's v0 mangling, whose
# offsets depend on the lengths of those hashes, and AWS-LC's version.
function_patterns() {
    sed -n 's/^fn=\([A-Za-z_][A-Za-z0-9_$]*\)[.0-9a-z]*$/\1/p' "$@" |
        sed -E '/^_R/ { s/Cs[0-9A-Za-z]{8,11}_/Cs*_/g; s/B[0-9A-Za-z]{0,2}_/B*_/g; }; s/aws_lc_[0-9_]*/aws_lc_*_/' |
        cut -c 1-160 | LC_ALL=C sort -u
}
