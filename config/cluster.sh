#!/bin/sh
# Runs the local cluster in the foreground: config/cluster.sh KV_SERVER
#
# Each log line is prefixed with its node's name. Ctrl-C stops all nodes and waits for them. If a node exits with an
# error, the others are stopped too. If it is killed by a signal, they keep running, so that failover can be tried out.

set -eu

server=${1:?usage: config/cluster.sh KV_SERVER}
config=$(dirname "$0")
nodes="node1 node2 node3"
# These variables would override all three nodes' files.
for variable in $(env | sed -n 's/^\(KV_[A-Z_]*\)=.*/\1/p'); do unset "$variable"; done
run=$(mktemp -d "${TMPDIR:-/tmp}/kv-cluster-XXXXXX")

# say COLOUR NAME TEXT
say() {
    if [ -t 1 ]; then
        printf '\033[%sm%-7s |\033[0m %s\n' "$1" "$2" "$3"
    else
        printf '%-7s | %s\n' "$2" "$3"
    fi
}

# Sends SIGTERM to the running nodes. Safe to call repeatedly.
stop() {
    : >"$run/stopping"
    for node in $nodes; do
        if [ -e "$run/$node.pid" ] && [ ! -e "$run/$node.ended" ]; then
            kill -TERM "$(cat "$run/$node.pid")" 2>/dev/null || true
        fi
    done
}

# Prints the URL of Redis database 1 if it is transactional, which depends on the data and not only on cluster.toml.
announce() {
    redis=$(sed -n '/^\[resp\]/,/^\[/s/^listen = "\([^"]*\)".*/\1/p' "$config/node1.toml")
    if [ -n "$redis" ] && "$(dirname "$server")/kv-cli" --config "$config/cluster.toml" bucket get db1 2>/dev/null |
        grep -q '^transactions  *true'; then
        say 0 cluster "Transactional Redis database, for job queues: redis://$redis/1"
    fi
}

# Runs a node until it exits, and stops the others if it failed.
node() {
    name=$1 colour=$2
    set -- "$server" --config "$config/$name.toml"
    {
        status=0
        # exec keeps the shell's PID, so the PID file names the server.
        sh -c 'echo $$ >"$1"; shift; exec "$@"' - "$run/$name.pid" "$@" </dev/null 2>&1 || status=$?
        echo "$status" >"$run/$name.ended"
    } | while IFS= read -r line; do
        say "$colour" "$name" "$line"
        case "$name $line" in "node1 "*'ready: `kv-cli'*) announce </dev/null & ;; esac
    done
    status=$(cat "$run/$name.ended")
    # Status 0 is a graceful stop: Ctrl-C can reach a node before this script has run its trap.
    if [ -e "$run/stopping" ] || [ "$status" -eq 0 ]; then
        say 0 cluster "$name has stopped"
    elif [ "$status" -gt 128 ]; then
        say 0 cluster "$name was killed (signal $((status - 128))); restart it with 'make run${name#node}'"
    else
        say 0 cluster "$name exited with status $status; stopping the others"
        : >"$run/failed"
        stop
    fi
}

trap 'rm -rf "$run"' EXIT
trap stop INT TERM HUP

node node1 36 &
node node2 33 &
node node3 35 &

# A trapped signal interrupts wait.
until wait; do :; done
[ ! -e "$run/failed" ]
