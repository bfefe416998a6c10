#!/usr/bin/env bash
# Builds all tests once and runs them: stories of real processes, which wait more than they work, and beside them what only computes. What
# failed is named at the end.
set -uo pipefail
cd "$(dirname "$0")/.."

test=(cargo test --locked --all-features)
stories=(--test cluster --test redis --test chaos --test zookeeper)
simulations=(--test simulation --test nookeeper)
rest=(--lib --bins)
for program in tests/*.rs tests/*/main.rs; do
    name=${program#tests/}
    name=${name%%[/.]*}
    [[ " ${stories[*]} ${simulations[*]} " == *" $name "* ]] || rest+=(--test "$name")
done

"${test[@]}" --no-run || exit 1
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
{
    # Runs of these share their process with none, so no second thread would help.
    "${test[@]}" --no-fail-fast "${simulations[@]}"
    computed=$?
    "${test[@]}" --no-fail-fast "${rest[@]}" && "${test[@]}" --doc && ((computed == 0))
} >"$logs/rest" 2>&1 &
computed=$!
"${test[@]}" --no-fail-fast "${stories[@]}" -- --test-threads 3 2>&1 | tee "$logs/stories"
told=$?
wait $computed
computed=$?
cat "$logs/rest"
((told == 0 && computed == 0)) && exit 0
sed -n 's/^test \(.* \.\.\. FAILED\)$/\1/p' "$logs"/* | sort -u
exit 1
