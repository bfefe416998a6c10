#!/usr/bin/env bash
# run.sh MINUTES DIRECTORY fuzzes all targets in parallel and keeps the corpus in DIRECTORY for the next run. It needs
# `cargo install cargo-fuzz` but no nightly toolchain, because it uses no sanitizers.
# run.sh check DIRECTORY only checks that the dependencies of the fuzz package resolve.
set -euo pipefail
cd "$(dirname "$0")/../.."
minutes=$1 folder=$2
targets=(frames resp headers contexts json_path search rdb)

crate=$folder/crate
mkdir -p "$crate"
sed "s|ROOT|$PWD|" tests/fuzz/manifest.toml >"$crate/Cargo.toml"
# KV's own lock file pins the shared dependencies, so there is no second one to go stale.
cp Cargo.lock "$crate"
ln -sfn "$PWD/tests/fuzz/targets" "$crate/targets"
if [[ $minutes == check ]]; then
    exec cargo metadata --quiet --format-version 1 --manifest-path "$crate/Cargo.toml" >/dev/null
fi
cargo fuzz build --fuzz-dir "$crate" --sanitizer none --target-dir "$folder"
host=$(rustc -vV | sed -n 's/^host: //p')
for target in "${targets[@]}"; do
    mkdir -p "$folder/corpus/$target"
    nice "$folder/$host/release/$target" "$folder/corpus/$target" -max_total_time=$((minutes * 60)) -max_len=8192 -timeout=10 \
        -artifact_prefix="$folder/$target-" >"$folder/$target.log" 2>&1 &
done
wait

printf '%-10s %8s %12s %9s  %s\n' target minutes inputs features crash
for target in "${targets[@]}"; do
    awk -v target="$target" '
        /^#[0-9]+/ { inputs = substr($1, 2); for (i = 2; i < NF; i++) if ($i == "ft:") features = $(i + 1) }
        /^Done / { seconds = $5 }
        /Test unit written to/ { crash = $NF }
        END { printf "%-10s %8.1f %12d %9d  %s\n", target, seconds / 60, inputs, features, crash ? crash : "none"; exit crash != "" }
    ' "$folder/$target.log" || failed=1
done
exit "${failed:-0}"
