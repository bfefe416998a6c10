#!/usr/bin/env bash
# Runs every check of a release, or the named ones, and ends with a table of all. A step that has passed on this commit
# with the same sizes does not run again. Exits with 0 only if every step has passed and skipped nothing.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 2
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
sizes=${SEEDS:?}-${MINUTES:?}-${COMMANDS:?}-${HISTORIES:?}-${DAMAGE_CASES:?}-${QUEUE_JOBS:?}
results=$target/release-check/$(git rev-parse --short HEAD)-$sizes

# Each step has a name, the programs that it needs, and the arguments of make. The steps that CI lacks come first,
# because they are the most likely to fail.
steps=(
    'lints::lint-all'
    'console:npm chromium redis-cli:test-console'
    'dist:debootstrap dpkg-shlibdeps ip:test-dist'
    'fuzz:cargo-fuzz:fuzz'
    'large-set::test-large-set'
    'explore::explore'
    'tests::test-clients test ALL=1 KV_SKIPPED_SUITE=/simulation-' # the step sim runs all of those
    'compat::compat ALL=1'
    'redis:redis-server:redis-check'
    'chaos::chaos'
    'chaos-transactional::chaos TRANSACTIONAL=1'
    'chaos-hosts:ip nft:chaos HOSTS=1'
    'sim::sim'
)
# The simulation has its own clock, so it can run beside the other steps whenever they leave a core idle.
background_step=sim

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
    KV_RELEASED_BIN=released-bin/984444c KV_OLDER_BIN=released-bin/88a9931; do
    [[ -v ${pair%=*} || ! -e $target/${pair#*=} ]] || export "${pair%=*}=$target/${pair#*=}"
done
unset KV_TEST_SECONDS
# This selects the test build of .ci/run.
export KV_TEST_WRAPPER=$PWD/.ci/clippy

# run NAME PROGRAMS ARGUMENT... prints the result.
run() {
    local program skipped log=$results/$1.log
    for program in $2; do
        command -v "$program" >/dev/null || { echo "skipped: needs $program"; return; }
    done
    make "${@:3}" </dev/null >"$log" 2>&1 || { echo "failed: see $log"; return; }
    # The summary of `make test` also lists the tests that belong to other steps.
    skipped=$(sed -n '/SKIPPED/p; /^Skipped (/,/ passed, /{/^ /p}' "$log" |
        grep -cv 'make \(sim\|explore\|chaos\)\|takes a minute')
    if ((skipped)); then echo "skipped in part: see $log"; else echo passed; fi
}

# check STEP records its result, unless it has already passed.
check() {
    local name programs arguments result start=$SECONDS
    IFS=: read -r name programs arguments <<<"$1"
    ! grep -qs ' passed$' "$results/$name" || return 0
    echo "== $name: make $arguments >$results/$name.log"
    read -ra arguments <<<"$arguments"
    result=$(run "$name" "$programs" "${arguments[@]}")
    require_commit
    printf '%7d  %s\n' $((SECONDS - start)) "$result" >"$results/$name"
}

mkdir -p "$results"
require_commit
foreground=()
for step in "${steps[@]}"; do
    name=${step%%:*}
    [[ $# == 0 || " $* " == *" $name "* ]] || continue
    if [[ $name != "$background_step" ]]; then
        foreground+=("$step")
        continue
    fi
    set -m # a process group of its own, so that an interruption ends the step with its children
    (chrt --idle --pid 0 $BASHPID; check "$step") &
    set +m
    background=$!
    trap 'kill -- "-$background" 2>/dev/null' EXIT
done
for step in "${foreground[@]}"; do
    check "$step"
done
wait

status=0
printf '\nCommit %s, SEEDS=%s, MINUTES=%s, COMMANDS=%s, HISTORIES=%s, DAMAGE_CASES=%s, QUEUE_JOBS=%s\n' \
    "$(git rev-parse --short HEAD)" "$SEEDS" "$MINUTES" "$COMMANDS" "$HISTORIES" "$DAMAGE_CASES" "$QUEUE_JOBS"
printf '%-20s SECONDS  RESULT\n' STEP
for name in "${steps[@]%%:*}"; do
    printf '%-20s %s\n' "$name" "$(cat "$results/$name" 2>/dev/null || printf '%7s  not run' -)"
    grep -qs ' passed$' "$results/$name" || status=1
done
echo "This run took $((SECONDS / 60)) minutes."
exit $status
