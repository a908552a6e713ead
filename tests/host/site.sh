# shellcheck shell=sh disable=SC2154 # root, target and the functions are those of ./x
# `./x docs`: the manual as a site with search, built by mdBook from the same Markdown files. Read by ./x.
set -eu

site() {
    [ $# = 0 ] || wrong "docs: unknown argument '$1'; the command takes none"
    set_up micromamba
    stage 'install mdBook' tool mdbook "$MDBOOK"
    stage site build_site "$scratch/book"
    say "open $target/site/index.html"
    finish
}

# build_site DIRECTORY: copies the pages there in the repository's layout, so that their relative links resolve, and builds them.
build_site() {
    mkdir -p "$1/src/config" &&
        cp -r docs ./*.md "$1/src" &&
        cp -r config/examples config/schemas "$1/src/config" &&
        mv "$1/src/docs/book.toml" "$1" || return
    find "$1/src" -name '*.md' | while read -r page; do
        link_to_sources "$1/src" "${page#"$1/src/"}" >"$1/page" && mv "$1/page" "$page" || exit
    done || return
    table_of_contents <docs/README.md >"$1/src/SUMMARY.md" && mdbook build --dest-dir "$target/site" "$1"
}

# link_to_sources SITE PAGE: prints the page. Its links to anything that the site lacks, such as source code, lead to the repository.
link_to_sources() {
    awk -v site="$1" -v directory="$(dirname "$2")" -v repository="${GATEHOUSE_SOURCE_URL:-file://$root}" '
        function exists(file) { return system("test -f \"" site "/" directory "/" file "\"") == 0 }
        {
            done = ""
            while (match($0, /\]\([^):#]+[)#]/)) {
                file = substr($0, RSTART + 2, RLENGTH - 3)
                done = done substr($0, 1, RSTART + 1) (exists(file) ? "" : repository "/" directory "/") file
                $0 = substr($0, RSTART + RLENGTH - 1)
            }
            print done $0
        }' "$1/$2"
}

# Turns the index of the manual into mdBook's SUMMARY.md: each heading is a part, and each page that a table lists is a chapter.
table_of_contents() {
    printf '[Gatehouse](README.md)\n[Index of the manual](docs/README.md)\n'
    awk -F '|' '
        /^##+ / { sub(/^#+/, "#"); printf "\n%s\n\n", $0 }
        /^[|]/ {
            for (cell = $2; match(cell, /\[[^]]+\]\([^)]+\.md\)/); cell = substr(cell, RSTART + RLENGTH)) {
                link = substr(cell, RSTART, RLENGTH)
                sub(/\]\(/, "](docs/", link)
                print "- [" toupper(substr(link, 2, 1)) substr(link, 3)
            }
        }'
    printf '\n# The project\n\n- [Architecture](ARCHITECTURE.md)\n- [Contributing](CONTRIBUTING.md)\n- [Security policy](SECURITY.md)\n'
}
