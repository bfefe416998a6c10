#!/usr/bin/env bash
# Does the first program of docs/getting-started/client.md compile in a package of its own, with the dependencies that
# stand there?
set -euo pipefail
cd "$(dirname "$0")/.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
package=$target/example
block() {
    awk -v begin="\`\`\`$1" '$0 == begin { inside = 1; next } inside && /^```/ { exit } inside' \
        docs/getting-started/client.md
}
mkdir -p "$package/src"
{
    printf '[package]\nname = "example"\nversion = "0.1.0"\nedition = "2024"\n\n'
    block toml | sed "s|path = \"../kv\"|path = \"$PWD\"|"
    printf '\n[workspace]\n'
} >"$package/Cargo.toml"
block rust,no_run >"$package/src/main.rs"
# The same versions as elsewhere.
cp Cargo.lock "$package"
CARGO_TARGET_DIR=$target cargo check --quiet --manifest-path "$package/Cargo.toml"
