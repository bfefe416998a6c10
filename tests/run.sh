#!/usr/bin/env bash
# Builds and runs all tests, then prints one summary that names each failed or skipped test.
set -uo pipefail
cd "$(dirname "$0")/.."

# The result must not depend on the caller's terminal, proxy or KV settings.
exec </dev/null
unset KV_CONFIG KV_ID KV_LISTEN KV_HTTP KV_RESP KV_DATA_DIR KV_JOIN KV_SERVERS KV_TLS KV_USER KV_SECRET
unset KV_DEV KV_NODES KV_CLUSTER_NAME KV_ID_FROM_HOSTNAME KV_ADVERTISE KV_NODE_TLS KV_PUBLIC_TLS KV_INSECURE KV_NEW_DISK
unset KV_SET KV_LOG_FORMAT
unset RUST_LOG COLUMNS NO_COLOR
export no_proxy=localhost,127.0.0.1${no_proxy:+,$no_proxy}

cargo_test=(cargo test --locked --all-features --no-fail-fast)
# End-to-end tests mostly wait for other processes, so they run in parallel with the tests that only compute.
end_to_end=(--test cluster --test redis --test chaos --test zookeeper)
computing=(--lib --bins)
for file in tests/*.rs tests/*/main.rs; do
    name=${file#tests/}
    name=${name%%[/.]*}
    [[ " ${end_to_end[*]} " == *" $name "* ]] || computing+=(--test "$name")
done

# Corrects the results of tests that reported themselves as skipped (support/skip.rs).
mark_skipped() {
    local line name reason count=0
    local -A skipped
    while IFS= read -r line; do
        if [[ $line == 'SKIPPED '* ]]; then
            read -r _ name reason <<<"$line"
            skipped[$name]=$reason
            continue
        elif [[ $line =~ ^test\ ([^ ]+)\ \.\.\.\ ok && -n ${skipped[${BASH_REMATCH[1]}]:-} ]]; then
            line="test ${BASH_REMATCH[1]} ... ignored, ${skipped[${BASH_REMATCH[1]}]}"
            count=$((count + 1))
        elif [[ $line =~ ^(test\ result:\ [a-zA-Z]+\.)\ ([0-9]+)(\ passed.*failed\;)\ ([0-9]+)(.*) ]]; then
            line="${BASH_REMATCH[1]} $((BASH_REMATCH[2] - count))${BASH_REMATCH[3]}"
            line+=" $((BASH_REMATCH[4] + count))${BASH_REMATCH[5]}"
            count=0 skipped=()
        fi
        printf '%s\n' "$line"
    done
}

# run THREADS TARGETS...; with one thread the harness would split each result line.
run() {
    "${cargo_test[@]}" "${@:2}" -- --test-threads "$1" 2>&1 | mark_skipped
}

summarize() {
    awk '
        function add(heading, name) {
            if (!(heading in names)) order[++headings] = heading
            names[heading] = names[heading] "\n    " name
        }
        /^test result: / { passed += $4; failed += $6; skipped += $8; next }
        /^test .* \.\.\. FAILED/ { failures = failures "\n    " $2 }
        /^error: (test|doctest) failed/ { failures = failures "\n  " $0 }
        /^test .* \.\.\. ignored/ { name = $2; sub(/.* \.\.\. ignored,? ?/, ""); add("Skipped (" $0 "):", name) }
        /^SKIPPED-PART / { name = $2; sub(/^[^ ]+ [^ ]+ /, ""); add("Ran without one check (" $0 "):", name) }
        END {
            print "\nSummary"
            for (i = 1; i <= headings; i++) print order[i] names[order[i]]
            if (failures) print "Failed:" failures
            printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped
        }' "$@"
}

"${cargo_test[@]}" --no-run || exit 1
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
{
    run 2 "${computing[@]}"
    status=$?
    run 2 --doc && exit $status
} >"$logs/computing" &
run 3 "${end_to_end[@]}" | tee "$logs/end-to-end"
status=$?
wait $! || status=1
cat "$logs/computing"
summarize "$logs"/*
exit $((status != 0))
