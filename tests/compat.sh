#!/usr/bin/env bash
# Checks compatibility with the previous release: its stored data, and clusters that mix both versions.
# Builds that release from git history, unless KV_RELEASED_BIN is a directory with its kv-server and kv-cli.
set -euo pipefail

release=984444cc030d4df4c01df14ac017180f77a1d7be

fail() {
    echo "compat: $*" >&2
    exit 1
}

# Creates $1/bin in one rename, so an interrupted build is never taken for a finished one. The next run resumes it.
build_release() (
    mkdir -p "$1"
    exec 9>"$1/lock"
    flock 9
    [[ ! -d $1/bin ]] || return 0
    if ! git cat-file -e "$release^{commit}" 2>/dev/null; then
        remedy="Use a full git clone"
        [[ $(git rev-parse --is-shallow-repository 2>/dev/null) != true ]] || remedy="Run 'git fetch --unshallow'"
        fail "this copy lacks the previous release, commit ${release:0:8}." \
            "$remedy, or set KV_RELEASED_BIN to a directory with that release's kv-server and kv-cli."
    fi
    echo "compat: building the previous release into $1/bin, where later runs find it"
    mkdir -p "$1/source/bin"
    git archive "$release" | tar -x -C "$1/source"
    cd "$1/source"
    CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false \
        RUSTC_WORKSPACE_WRAPPER='' cargo build --locked --target-dir target --bin kv-server --bin kv-cli
    cp target/debug/{kv-server,kv-cli} bin
    mv bin "$1/bin"
    rm -rf "$1/source"
)

programs=${KV_RELEASED_BIN:+$(realpath -m "$KV_RELEASED_BIN")}
cd "$(dirname "$0")/.."
if [[ -z $programs ]]; then
    cache=$(realpath -m "${CARGO_TARGET_DIR:-target}/compat/${release:0:8}")
    build_release "$cache"
    programs=$cache/bin
fi
[[ -x $programs/kv-server && -x $programs/kv-cli ]] || fail "$programs must contain kv-server and kv-cli"

# The result must not depend on the caller's KV settings.
for variable in "${!KV_@}"; do
    [[ $variable == KV_NEWER_REDIS || $variable == KV_TEST_WRAPPER ]] || unset "$variable"
done
export KV_RELEASED_BIN=$programs

# These flags select the same build as those of run.sh.
flags=(--locked --workspace --all-features --test end_to_end)
if [[ ${1:-} == all ]]; then
    flags+=(--config tests/optimize.toml)
    export RUSTC_WORKSPACE_WRAPPER=${KV_TEST_WRAPPER:-$PWD/tests/optimize.sh}
fi

log=$(mktemp)
trap 'rm -f "$log"' EXIT
# support/programs.rs gives the programs only to tests that this filter selects.
cargo test "${flags[@]}" -- previous_release --test-threads 3 </dev/null 2>&1 | tee "$log"
if grep -E 'SKIPPED|\.\.\. ignored' "$log" >&2; then
    fail "the checks above were skipped"
fi
grep -q '^test result: ok\. [1-9]' "$log" || fail "no test ran"
