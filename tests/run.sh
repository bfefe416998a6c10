#!/usr/bin/env bash
# Builds and runs the quick tests, or with the argument `all` every test. Ends with one summary that names what failed
# and what was skipped. `all build` only builds the programs and the integration tests.
#
# The tests of slow.txt run last, in an order that the commit's hash selects. If KV_TEST_SECONDS is set, no further one
# starts once that time has passed, except within their first minute. KV_SKIPPED_SUITE is a pattern for test executables
# to leave out.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

# The result must not depend on the caller's terminal, proxy or KV settings.
exec </dev/null
unset KV_CONFIG KV_ID KV_LISTEN KV_HTTP KV_RESP KV_DATA_DIR KV_JOIN KV_SERVERS KV_TLS KV_USER KV_SECRET
unset KV_PASSWORD KV_PASSWORD_FILE KV_GENERATE_PASSWORD
unset KV_DEV KV_NODES KV_CLUSTER_NAME KV_ID_FROM_HOSTNAME KV_ADVERTISE KV_NODE_TLS KV_PUBLIC_TLS KV_INSECURE KV_NEW_DISK
unset KV_SET KV_LOG_FORMAT KV_NODE_DIR KV_PROTECTED_MODE_DEFAULT
unset RUST_LOG COLUMNS NO_COLOR
export no_proxy=localhost,127.0.0.1${no_proxy:+,$no_proxy}

flags=(--locked --workspace --all-features)
mode=${1:-quick}
if [[ $mode == all ]]; then
    flags+=(--config tests/optimize.toml)
    export RUSTC_WORKSPACE_WRAPPER=${KV_TEST_WRAPPER:-$PWD/tests/optimize.sh}
    skipped_suite='^$'
    end_to_end_filters=()
else
    skipped_suite=/simulation-
    end_to_end_filters=(
        bad_input:: blocking:: collections:: command_line:: fallback:: hinted:: http:: manual:: manual_links::
        merging:: native_client:: one_killed:: pubsub:: replication:: rolling_restart:: siblings::
    )
fi
mapfile -t slow < <(grep -v '^#\|^$' tests/slow.txt)
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT

# Builds the given test targets, and prints the directory and the executable of each, separated by a tab.
build() {
    nice -n 19 cargo test "${flags[@]}" "$@" --no-run --message-format json-render-diagnostics |
        sed -n 's|.*"manifest_path":"\([^"]*\)/Cargo.toml".*"test":true},"features".*"executable":"\([^"]*\)".*|\1\t\2|p'
}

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

# run DIRECTORY EXECUTABLE ARGUMENT...; with one thread the harness would split each result line.
run() {
    (cd "$1" && "${@:2}" 2>&1 || echo "error: test failed: ${*:2:3}") | mark_skipped
}

# Like `run`, without the slow tests.
run_regular() {
    echo "     Running $2"
    run "$@" "${slow[@]/#/--skip=}" </dev/null
}

# Runs the executables on standard input three at a time, because each leaves a core idle for much of its time.
run_others() {
    local directory executable running=0
    while IFS=$'\t' read -r directory executable; do
        ((++running <= 3)) || wait -n
        run_regular "$directory" "$executable" --test-threads 2 >"$logs/${executable##*/}.output" &
    done
    cargo test "${flags[@]}" --doc --no-fail-fast
    local status=$?
    wait
    cat "$logs"/*.output
    return $status
}

# Prints the name, the directory and the executable of each test that matches the given filters.
list() {
    local directory executable name
    cat "$logs"/*.built | while IFS=$'\t' read -r directory executable; do
        for name in $("$executable" --list "$@" | sed -n 's/: test$//p'); do
            printf '%s\t%s\t%s\n' "$name" "$directory" "$executable"
        done
    done
}

# Each slow test gets a process, because a process can run only one simulation at a time.
run_slow() {
    local name directory executable commit running=0 minimum=$((SECONDS + 60))
    commit=$(git rev-parse HEAD 2>/dev/null)
    while IFS=$'\t' read -r name directory executable; do
        ((++running <= 3)) || wait -n
        ((SECONDS < minimum || SECONDS < ${KV_TEST_SECONDS:-SECONDS + 1})) || break
        printf '%s\n' "$(run "$directory" "$executable" "$name" --exact --test-threads 2 </dev/null)" &
    done <<<"$(list "${slow[@]}" | sort --random-sort --key 1,1 --random-source <(yes "$commit"))"
    wait
}

# Prints the tests that no log mentions.
not_run() {
    list | awk '/^test / { has_run[$2] } FILENAME == "-" && !($1 in has_run) { print $1 }' "$logs"/*.log -
}

summarize() {
    local modules
    not_run >"$logs/not-run"
    modules=$(sed 's/::[^:]*$//' "$logs/not-run" | sort -u | xargs | fold -sw 116 | sed 's/^/    /' | tr '\n' '|')
    awk -v modules="$modules" -v not_run="$(wc -l <"$logs/not-run")" '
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
            gsub(/\|/, "\n", modules)
            if (not_run) printf "Skipped (slow; `make test ALL=1` runs them): %d tests in\n%s", not_run, modules
            if (failures) print "Failed:" failures
            printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped + not_run
            exit failures != "" || !passed
        }' "$logs"/*.log
}

# The smaller executables use the other cores while the largest one compiles.
build --test end_to_end --test component --test simulation | grep /end_to_end- >"$logs/end-to-end.built" || exit 1
# `--examples` selects the features that the tests have.
[[ ${2:-} != build ]] || exec cargo build "${flags[@]}" --examples --bin kv-bench
# End-to-end tests mostly wait for other processes, so the others are built and run meanwhile.
{
    (renice -n 10 -p $BASHPID >/dev/null; build --tests) | grep -v -e /end_to_end- -e "${KV_SKIPPED_SUITE:-^$}" \
        >"$logs/other.built" || exit 1
    grep -v "$skipped_suite" "$logs/other.built" | run_others
} >"$logs/other.log" 2>&1 &
others=$!
run_regular . "$(cut -f 2 "$logs/end-to-end.built")" --test-threads 4 "${end_to_end_filters[@]}" |
    tee "$logs/end-to-end.log"
wait $others || echo "error: test failed: the build or the doctests" >>"$logs/other.log"
cat "$logs/other.log"
[[ $mode != all ]] || run_slow | tee "$logs/slow.log"
summarize
