#!/usr/bin/env bash
# Installs KV in each way that the manual offers, and writes a key with it: tests/dist.sh FOLDER [archive|package|cargo]
# FOLDER has the output of `make dist`. The first two ways run in a minimal Debian root, and need root and debootstrap.
set -euo pipefail
dist=$(realpath "${1:?usage: tests/dist.sh FOLDER [archive|package|cargo]...}")
ways=("${@:2}")
((${#ways[@]})) || ways=(archive package cargo)
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT

# Starts the installed server, writes a key, and reads it after a restart. The server chooses its native port.
# shellcheck disable=SC2016
serve='
    set -eu
    start() { kv-server redis --dir . --port 0 --unixsocket socket --daemonize yes --pidfile pid; }
    stop() { kill "$(cat pid)"; timeout 60 sh -c "while [ -e pid ]; do sleep 0.1; done"; }
    trap "[ ! -e pid ] || stop" EXIT
    start
    kv-cli --node-dir . write foo bar
    stop
    start
    [ "$(kv-cli --node-dir . read foo)" = bar ]
'

# in_new_root SCRIPT runs it in a copy of the minimal root, with its own mounts, processes and network.
in_new_root() {
    [[ -d $work/debian ]] || debootstrap --variant=minbase bookworm "$work/debian" >"$work/debootstrap.log"
    rm -rf --one-file-system "$work/root"
    cp -a "$work/debian" "$work/root"
    cp -r "$dist" "$work/root/dist"
    # shellcheck disable=SC2016
    unshare --net --pid --fork --mount-proc="$work/root/proc" \
        sh -c 'ip link set lo up && exec env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin chroot "$0" bash -euc "$1"' \
        "$work/root" "cd /dist; sha256sum --check --quiet SHA256SUMS; $1; cd \$(mktemp -d); $serve"
}

for way in "${ways[@]}"; do
    case $way in
    archive)
        in_new_root 'tar -xf kv-*.tar.gz -C /usr/local --strip-components=1 --no-overwrite-dir
            grep -q /usr/local/bin/kv-server /usr/local/lib/systemd/system/kv@.service
            grep -q "^======== fjall " /usr/local/share/doc/kv/LICENSE-LIBRARIES'
        ;;
    package) in_new_root 'dpkg --install kv_*.deb; id kv; grep -q /usr/bin/kv-server /lib/systemd/system/kv@.service' ;;
    cargo)
        # Optimization would only repeat the build of `make dist`.
        cargo install --debug --locked --git "file://$PWD" --root "$work/cargo" kv
        (cd "$work" && PATH=$work/cargo/bin:$PATH bash -c "$serve")
        ;;
    *) echo "unknown way $way; use archive, package or cargo" >&2; exit 2 ;;
    esac
    echo "$way: served a write"
done
