#!/usr/bin/env bash
# Runs every simulation test with optimization, and ends with the names of those that failed. A process can run only one
# simulation at a time (simulation/alone.rs), so each test gets its own. Arguments select tests as for `cargo test`, so
# `--skip NAME` resumes an interrupted run. KV_TEST_TIMEOUT has the seconds after which a test fails.
set -euo pipefail
cd "$(dirname "$0")/.."

# run PROGRAM TEST
run() {
    local output result=ok
    output=$(timeout --verbose "${KV_TEST_TIMEOUT:-7200}" "$1" "$2" --exact --include-ignored --nocapture 2>&1) ||
        result=FAILED
    printf '%s\n== %s: %s, %d s\n' "$output" "$result" "$2" $SECONDS
}
export -f run

export RUSTC_WORKSPACE_WRAPPER=${KV_TEST_WRAPPER:-$PWD/tests/optimize.sh}
program=$(cargo test --locked --workspace --all-features --config tests/optimize.toml --test simulation --no-run \
    --message-format json-render-diagnostics |
    sed -n '/"kind":\["test"\]/s/.*"executable":"\([^"]*\)".*/\1/p')
log=$(mktemp)
trap 'rm -f "$log"' EXIT
"$program" --list --skip fresh_seeds_pass "$@" | sed -n 's/: test$//p' |
    xargs -n 1 -P "$(getconf _NPROCESSORS_ONLN)" bash -c 'run "$@"' run "$program" | tee "$log"
printf '\nSummary: %d passed\n' "$(grep -c '^== ok' "$log")"
! grep '^== FAILED' "$log"
