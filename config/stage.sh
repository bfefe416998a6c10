#!/usr/bin/env bash
# Lays out the programs in BIN and their files as they belong under PREFIX, in FOLDER: config/stage.sh BIN PREFIX FOLDER
set -euo pipefail
usage='usage: config/stage.sh BIN PREFIX FOLDER'
bin=$(realpath "${1:?$usage}")
prefix=${2:?$usage}
folder=$(realpath -m "${3:?$usage}")
cd "$(dirname "$0")/.."
umask 022

# The programs contain these libraries, whose licences require that their texts come along.
print_library_licences() {
    local manifests name version licence directory file
    manifests=$(cargo metadata --locked --format-version 1 --filter-platform "$(rustc --print host-tuple)" |
        grep -o '"manifest_path":"[^"]*' | cut -d'"' -f4)
    cargo tree --locked --edges no-dev,no-proc-macro --prefix none --no-dedupe --format '{p} {l}' | grep -v ' (/' |
        sort -u | while read -r name version licence; do
        printf '\n======== %s %s: %s\n' "$name" "$version" "$licence"
        directory=$(dirname "$(grep -F "/$name-${version#v}/Cargo.toml" <<<"$manifests")")
        [[ $directory != . ]] || { echo "cannot find the source of $name $version" >&2; exit 1; }
        find "$directory" -type f -iregex '.*/\(licen[cs]e\|unlicense\|copying\|copyright\|notice\)[^/]*' \
            -not -name '*.rs' | sort | while read -r file; do
            printf '\n-------- %s\n\n' "${file#"$directory"/}"
            cat "$file"
        done
    done
}

install --strip -Dt "$folder/bin" "$bin"/kv-{server,cli,bench}
install -d "$folder/lib/systemd/system"
for unit in config/systemd/*; do
    sed "s|/usr/local/bin/|$prefix/bin/|" "$unit" >"$folder/lib/systemd/system/${unit##*/}"
done

# The layout is that of the repository, so that relative links work.
documents=$folder/share/doc/kv
install -Dm644 -t "$documents" README.md CHANGELOG.md LICENSE-{APACHE,MIT}
find docs config/{chart,systemd} -type f -exec install -Dm644 {} "$documents/{}" \;
install -Dm644 -t "$documents/config" config/{reference.toml,grafana.json,*.yaml,haproxy.cfg}
print_library_licences >"$documents/LICENSE-LIBRARIES"

zsh=zsh/site-functions
[[ $prefix != /usr ]] || zsh=zsh/vendor-completions
install -d "$folder"/share/{bash-completion/completions,"$zsh",fish/vendor_completions.d,man/man1}
"$bin/kv-cli" completions bash >"$folder/share/bash-completion/completions/kv-cli"
"$bin/kv-cli" completions zsh >"$folder/share/$zsh/_kv-cli"
"$bin/kv-cli" completions fish >"$folder/share/fish/vendor_completions.d/kv-cli.fish"
"$bin/kv-cli" man "$folder/share/man/man1"
gzip -9n "$folder"/share/man/man1/*
