#!/usr/bin/env bash
# Runs every check of a release, or the named ones, and ends with a table of all. A step that has passed on this commit
# with the same sizes does not run again. Exits with 0 only if every step has passed and skipped nothing.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 2
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
results=$target/release-check/$(git rev-parse --short HEAD)-${SEEDS:?}-${MINUTES:?}-${COMMANDS:?}-${HISTORIES:?}

# Each step has a name, the programs that it needs, and the arguments of make.
steps=(
    'lints::lint-all'
    'compat::compat ALL=1'
    'tests::test-clients test ALL=1 KV_SKIPPED_SUITE=/simulation-' # the step sim runs all of those
    'console:npm chromium redis-cli:test-console'
    'dist:debootstrap dpkg-shlibdeps ip:test-dist'
    'explore::explore'
    'chaos::chaos'
    'chaos-transactional::chaos TRANSACTIONAL=1'
    'chaos-hosts:ip nft:chaos HOSTS=1'
    'fuzz:cargo-fuzz:fuzz'
    'redis:redis-server:redis-check'
    'large-set::test-large-set'
    'sim::sim'
)

for name; do
    [[ " ${steps[*]%%:*} " == *" $name "* ]] || { echo "unknown step $name; use: ${steps[*]%%:*}" >&2; exit 2; }
done

require_commit() {
    [[ -z $(git status --porcelain) && $results == */$(git rev-parse --short HEAD)-* ]] && return
    echo "the results would belong to no commit: commit the changes, and leave the files alone during the check" >&2
    exit 2
}

# .ci/run installs these.
for pair in KV_NEWER_REDIS=newer-redis/bin/redis-server KV_REDIS_8=redis-8/bin/redis-server \
    KV_OLDER_REDIS=older-redis/bin/redis-server KV_VALKEY=valkey/bin/valkey-server KV_MINIO=minio/bin/minio \
    KV_KUBERNETES=kubernetes/bin \
    KV_RELEASED_BIN=released-bin/d906957 KV_OLDER_BIN=released-bin/88a9931 KV_OLDEST_BIN=released-bin/3d486cb; do
    [[ -v ${pair%=*} || ! -e $target/${pair#*=} ]] || export "${pair%=*}=$target/${pair#*=}"
done
unset KV_TEST_SECONDS

# run NAME PROGRAMS ARGUMENT... prints the result.
run() {
    local program skipped log=$results/$1.log
    for program in $2; do
        command -v "$program" >/dev/null || { echo "skipped: needs $program"; return; }
    done
    make "${@:3}" </dev/null >"$log" 2>&1 || { echo "failed: see $log"; return; }
    # The summary of `make test` also lists the tests that belong to other steps.
    skipped=$(grep -a 'SKIPPED\|^Skipped (' "$log" |
        grep -cv '^Skipped (.*\(make \(sim\|explore\|chaos\)\|takes a minute\)')
    if ((skipped)); then echo "skipped in part: see $log"; else echo passed; fi
}

mkdir -p "$results"
require_commit
for step in "${steps[@]}"; do
    IFS=: read -r name programs arguments <<<"$step"
    [[ $# == 0 || " $* " == *" $name "* ]] || continue
    ! grep -qs ' passed$' "$results/$name" || continue
    echo "== $name: make $arguments >$results/$name.log"
    SECONDS=0
    read -ra arguments <<<"$arguments"
    result=$(run "$name" "$programs" "${arguments[@]}")
    require_commit
    printf '%7d  %s\n' $SECONDS "$result" >"$results/$name"
done

status=0
printf '\nCommit %s, SEEDS=%s, MINUTES=%s, COMMANDS=%s, HISTORIES=%s\n' \
    "$(git rev-parse --short HEAD)" "$SEEDS" "$MINUTES" "$COMMANDS" "$HISTORIES"
printf '%-20s SECONDS  RESULT\n' STEP
for name in "${steps[@]%%:*}"; do
    printf '%-20s %s\n' "$name" "$(cat "$results/$name" 2>/dev/null || printf '%7s  not run' -)"
    grep -qs ' passed$' "$results/$name" || status=1
done
exit $status
