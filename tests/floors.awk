# Rejects an upward `use`: awk -f tests/floors.awk CRATE/src/lib.rs CRATE/src/*.rs...
#
# In lib.rs, and in every module file whose comment says that its modules "stand on floors", each paragraph of `mod` lines is
# a layer. A module may use only the earlier layers of that file. Tests may use everything.
# If a module's comment says that its modules "share the floors of the crate", each counts as part of the layer with its name.
# With `-v acyclic=1`, files must also not import each other in a cycle, except a module and its descendants, and simulations.

NR == 1 { root = FILENAME; sub(/lib\.rs$/, "", root) }

FNR == 1 {
    path = substr(FILENAME, length(root) + 1)
    is_test = path ~ /(^|\/)tests?(\.rs|\/)/
    has_layers = NR == 1
    sub(/\.rs$/, "", path)
    module = NR == 1 ? "crate" : "crate/" path
    file[module] = FILENAME
    delete imported
}

/^\/\/!.* stand on floors/ { has_layers = 1 }
/^\/\/!.* share the floors of the crate/ { shares_layers[module] = 1 }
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
    # After `use crate::a;`, what counts is each `a::b`.
    for (name in imported) gsub(name "::", "crate::&", line)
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
        if (used ~ /^crate\/[a-z_]+$/) imported[substr(used, 7)] = 1
        uses++
        source[uses] = module; target[uses] = used; position[uses] = FILENAME ":" FNR
    }
}

# Turns crate/FEATURE/LAYER/REST into crate/LAYER/FEATURE/REST.
function in_layer(path,    part, feature) {
    if (split(path, part, "/") < 3 || !((feature = "crate/" part[2]) in shares_layers)) return path
    return "crate/" part[3] "/" part[2] substr(path, length(feature "/" part[3]) + 1)
}

function is_within(inner, outer) { return index(in_layer(inner) "/", in_layer(outer) "/") == 1 }

function has_cycle(    use, used, sorter) {
    sorter = "tsort >/dev/null"
    for (use = 1; use <= uses; use++) {
        for (used = target[use]; !(used in file);) sub(/\/[^\/]*$/, "", used)
        if (source[use] ~ /\/simulation\//) continue
        if (!is_within(source[use], used) && !is_within(used, source[use])) print file[source[use]], file[used] | sorter
    }
    return close(sorter)
}

# Two modules are compared where their paths part.
END {
    for (use = 1; use <= uses; use++) {
        if (target[use] in shares_layers) continue
        depth = split(in_layer(source[use]), from, "/")
        split(in_layer(target[use]), to, "/")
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
    exit failed || acyclic && has_cycle()
}
