# Rejects an upward `use`: awk -f tests/floors.awk CRATE/src/lib.rs CRATE/src/*.rs...
#
# In lib.rs, and in every module file whose comment says that its modules "stand on floors", each paragraph of `mod` lines is
# a layer. A module may use only the earlier layers of that file. Tests may use everything.

NR == 1 { root = FILENAME; sub(/lib\.rs$/, "", root) }

FNR == 1 {
    path = substr(FILENAME, length(root) + 1)
    is_test = path ~ /(^|\/)tests?(\.rs|\/)/
    has_layers = NR == 1
    sub(/\.rs$/, "", path)
    module = NR == 1 ? "crate" : "crate/" path
    file[module] = FILENAME
}

/^\/\/!.* stand on floors/ { has_layers = 1 }
/^$/ { paragraph++ }
has_layers && /^(pub(\([a-z]+\))? )?mod [a-z0-9_]+;/ {
    name = $0
    sub(/^.*mod /, "", name)
    sub(/;.*/, "", name)
    layer[module "/" name] = paragraph
}

# What follows a module of tests is one as well.
before == "#[cfg(test)]" && /^(pub(\([a-z]+\))? )?mod .*\{$/ { is_test = 1 }
{ before = $0 }

!is_test {
    line = $0
    sub(/\/\/.*/, "", line)
    text = text line
    if (text ~ /^ *(pub(\([a-z]+\))? )?use [a-z_]+::[^;]*$/) next
    while (match(text, /(crate|super)::/)) {
        text = substr(text, RSTART)
        read_path(module)
    }
    text = ""
}

# Takes a path, or a tree such as `a::{b, c::D}`, from the start of `text`, and records each path that it names.
function read_path(used,    word) {
    while (match(text, /^[A-Za-z0-9_]+/)) {
        word = substr(text, 1, RLENGTH)
        text = substr(text, RLENGTH + 1)
        if (word == "super") sub(/\/[^\/]*$/, "", used)
        else used = word == "crate" ? word : used "/" word
        if (!sub(/^::/, "", text)) break
    }
    if (sub(/^[{] */, "", text)) {
        do read_path(used); while (sub(/^[^,}]*, */, "", text))
        sub(/^[^}]*[}]/, "", text)
    } else {
        uses++
        source[uses] = module; target[uses] = used; position[uses] = FILENAME ":" FNR
    }
}

# Two modules are compared where their paths part.
END {
    for (use = 1; use <= uses; use++) {
        depth = split(source[use], from, "/")
        split(target[use], to, "/")
        parent = "crate"
        for (at = 2; at < depth && from[at] == to[at]; at++) parent = parent "/" from[at]
        own = parent "/" from[at]
        other = parent "/" to[at]
        if (own == other || !(own in layer) || !(other in layer) || layer[other] < layer[own]) continue
        if (reported[position[use], other]++) continue
        printf "%s: %s uses %s, which is on %s layer in %s\n", position[use], from[at], to[at],
            layer[other] == layer[own] ? "the same" : "a higher", file[parent]
        failed = 1
    }
    exit failed
}
