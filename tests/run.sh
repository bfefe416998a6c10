#!/usr/bin/env bash
# Builds and runs the quick tests, or with the argument `all` every test. Ends with a summary that names what failed,
# and counts what was skipped. `all build` only builds the programs and the integration tests.
#
# The tests of slow.txt run last, in an order that the commit's hash selects. If KV_TEST_SECONDS is set, no further one
# starts once that time has passed, except within their first minute. KV_SKIPPED_SUITE is a pattern for test executables
# to leave out. A test fails after KV_TEST_TIMEOUT seconds.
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
timeout=${KV_TEST_TIMEOUT:-600}
skipped_list=${CARGO_TARGET_DIR:-target}/skipped-tests.txt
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

# Copies the output of the process with this ID, and ends it if one of its tests reaches the timeout. The test harness
# has no timeout, but names each test that has run for a minute.
enforce_timeout() {
    local line part name status
    local -A deadlines=()
    while true; do
        IFS= read -r -t 1 part
        status=$?
        line+=$part
        if ((status == 0)); then
            printf '%s\n' "$line"
            if [[ $line =~ ^test\ (.+)\ has\ been\ running\ for\ over\ ([0-9]+)\ seconds ]]; then
                deadlines[${BASH_REMATCH[1]}]=$((SECONDS + timeout - BASH_REMATCH[2]))
            elif [[ $line =~ ^test\ (.+)\ \.\.\.\  ]]; then
                unset 'deadlines[${BASH_REMATCH[1]}]'
            fi
            line=''
        elif ((status <= 128)); then
            return
        fi
        for name in "${!deadlines[@]}"; do
            if ((SECONDS >= deadlines[$name])); then
                echo "test $name ... FAILED: it has not ended within $timeout seconds"
                kill -KILL "$1"
                return
            fi
        done
    done
}

# run DIRECTORY EXECUTABLE ARGUMENT...; with one thread the harness would split each result line, and name no slow test.
run() {
    {
        exec 3< <(cd "$1" && exec "${@:2}" 2>&1)
        enforce_timeout $! <&3
        wait $! || echo "error: test failed: ${2##*/} ${3:0:60}"
    } | mark_skipped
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
    run . cargo test "${flags[@]}" --doc --no-fail-fast -- --test-threads 2 </dev/null
    wait
    cat "$logs"/*.output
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
    # shellcheck disable=SC2016 # the backticks are for the reader
    not_run | sed 's/.*/test & ... ignored, not started; `make test ALL=1` starts every test/' >"$logs/not-run"
    awk -v list="$skipped_list" '
        function skip(name, reason) {
            if (!count[reason]++) reasons[++reason_count] = reason
            print name ": " reason >list
        }
        BEGIN { printf "" >list }
        /^test .* \.\.\. ok/ { passed++ }
        /^test .* \.\.\. FAILED/ { failed++; sub(/ \.\.\. FAILED/, ""); failures = failures "\n    " substr($0, 6) }
        /^error: test failed/ { errors = errors "\n    " $0 }
        /^test .* \.\.\. ignored/ { skipped++; name = $2; sub(/.* \.\.\. ignored,? ?/, ""); skip(name, $0) }
        /^SKIPPED-PART / { name = $2; sub(/^[^ ]+ [^ ]+ /, ""); skip(name, "one check only: " $0) }
        END {
            print "\nSummary"
            if (reason_count) print "Skipped (" list " has the names):"
            for (i = 1; i <= reason_count; i++) printf "%7d %s\n", count[reasons[i]], reasons[i]
            if (failures errors) print "Failed:" failures errors
            printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped
            exit failures errors != "" || !passed
        }' "$logs"/*.log "$logs/not-run"
}

# The smaller executables use the other cores while the largest one compiles. The last one brings kv-bench.
build --test end_to_end --test component --test simulation --test makefile |
    grep /end_to_end- >"$logs/end-to-end.built" || exit 1
[[ ${2:-} != build ]] || exit 0
# End-to-end tests mostly wait for other processes, so the others are built and run meanwhile.
{
    (renice -n 10 -p $BASHPID >/dev/null; build --tests) | grep -v -e /end_to_end- -e "${KV_SKIPPED_SUITE:-^$}" \
        >"$logs/other.built" || exit 1
    grep -v "$skipped_suite" "$logs/other.built" | run_others
} >"$logs/other.log" 2>&1 &
others=$!
run_regular . "$(cut -f 2 "$logs/end-to-end.built")" --test-threads 4 "${end_to_end_filters[@]}" |
    tee "$logs/end-to-end.log"
wait $others || echo "error: test failed: the build" >>"$logs/other.log"
cat "$logs/other.log"
[[ $mode != all ]] || run_slow | tee "$logs/slow.log"
summarize
