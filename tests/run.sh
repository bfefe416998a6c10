#!/usr/bin/env bash
# Builds and runs the quick tests, or with the argument `all` every test. Ends with one summary that names what failed
# and what was skipped. `all build` only builds.
set -uo pipefail
cd "$(dirname "$0")/.."

# The result must not depend on the caller's terminal, proxy or KV settings.
exec </dev/null
unset KV_CONFIG KV_ID KV_LISTEN KV_HTTP KV_RESP KV_DATA_DIR KV_JOIN KV_SERVERS KV_TLS KV_USER KV_SECRET
unset KV_DEV KV_NODES KV_CLUSTER_NAME KV_ID_FROM_HOSTNAME KV_ADVERTISE KV_NODE_TLS KV_PUBLIC_TLS KV_INSECURE KV_NEW_DISK
unset KV_SET KV_LOG_FORMAT
unset RUST_LOG COLUMNS NO_COLOR
export no_proxy=localhost,127.0.0.1${no_proxy:+,$no_proxy}

cargo_test=(cargo test --locked --workspace --exclude released-api --all-features --no-fail-fast)
# End-to-end tests mostly wait for other processes, so they run in parallel with the tests that only compute.
end_to_end=(--test cluster --test redis)
computing=(--lib --bins --test architecture --test client --test config --test scripts)
end_to_end_filters=() computing_filters=() other_suites=()
for file in tests/*.rs tests/*/main.rs; do
    name=${file#tests/}
    name=${name%%[/.]*}
    [[ " ${end_to_end[*]} ${computing[*]} " == *" $name "* ]] || other_suites+=("$name")
done

if [[ ${1:-} == all ]]; then
    # The long tests save more time with optimization than it adds to the build.
    export RUSTC_WORKSPACE_WRAPPER=$PWD/tests/optimize.sh
    for name in "${other_suites[@]}"; do
        if [[ $name == chaos || $name == zookeeper ]]; then
            end_to_end+=(--test "$name")
        else
            computing+=(--test "$name")
        fi
    done
    other_suites=()
else
    end_to_end_filters=(
        bad_input:: blocking:: collections:: command_line:: fallback:: hinted:: http:: manual:: manual_links::
        merging:: native_client:: one_killed:: pubsub:: replication:: rolling_restart:: siblings::
    )
    for slow in nookeeper::tests::cut_off:: registry::tests::history:: anti_entropy::tests::converging:: \
        reap::tests::histories:: transfer::tests::copying:: transfer::tests::draining:: fjall::damage::; do
        computing_filters+=(--skip "$slow")
    done
fi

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

# run THREADS TARGETS... -- FILTERS...; with one thread the harness would split each result line.
run() {
    "${cargo_test[@]}" "${@:2}" --test-threads "$1" 2>&1 | mark_skipped
}

# Prints the suites that were not built, and the modules with tests that none of the logs "$@" mentions.
not_run() {
    printf '%s\n' "${other_suites[@]/%/ (suite)}"
    "${cargo_test[@]}" "${computing[@]}" "${end_to_end[@]}" -- --list 2>/dev/null | awk '
        /^test / { has_run[$2] }
        /: test$/ && !(substr($1, 1, length($1) - 1) in has_run) { sub(/::[^:]*:$/, "", $1); print $1 }
    ' "$@" - | sort -u
}

summarize() {
    awk -v not_run="$(not_run "$@" | xargs | fold -sw 116 | sed 's/^/    /' | tr '\n' '|')" '
        function add(heading, name) {
            if (!(heading in names)) order[++headings] = heading
            names[heading] = names[heading] "\n    " name
        }
        /^test result: / { passed += $4; failed += $6; skipped += $8 + $12; next }
        /^test .* \.\.\. FAILED/ { failures = failures "\n    " $2 }
        /^error: (test|doctest) failed/ { failures = failures "\n  " $0 }
        /^test .* \.\.\. ignored/ { name = $2; sub(/.* \.\.\. ignored,? ?/, ""); add("Skipped (" $0 "):", name) }
        /^SKIPPED-PART / { name = $2; sub(/^[^ ]+ [^ ]+ /, ""); add("Ran without one check (" $0 "):", name) }
        END {
            print "\nSummary"
            for (i = 1; i <= headings; i++) print order[i] names[order[i]]
            gsub(/\|/, "\n", not_run)
            if (not_run ~ /[a-z]/) printf "Skipped (slow; `make test ALL=1` runs them):\n%s", not_run
            if (failures) print "Failed:" failures
            printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped
        }' "$@"
}

"${cargo_test[@]}" "${computing[@]}" "${end_to_end[@]}" --no-run || exit 1
[[ ${2:-} != build ]] || exit 0
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
{
    run 2 "${computing[@]}" -- "${computing_filters[@]}"
    status=$?
    run 2 --doc -- && exit $status
} >"$logs/computing" &
run 3 "${end_to_end[@]}" -- "${end_to_end_filters[@]}" | tee "$logs/end-to-end"
status=$?
wait $! || status=1
cat "$logs/computing"
summarize "$logs"/*
exit $((status != 0))
