#!/bin/sh
# The entry point of the image that replaces the redis image (Containerfile, target `redis`).
set -eu

case ${1:-} in
'' | -* | *.conf) set -- redis-server "$@" ;;
esac

case ${1##*/} in
redis-server | valkey-server)
    if [ "$(id -u)" = 0 ] && [ -z "${SKIP_DROP_PRIVS:-}" ]; then
        # A volume may belong to root. One that is read-only or shared with other programs stays as it is.
        if [ -z "${SKIP_FIX_PERMS:-}" ]; then
            find . -xdev ! -user redis \( -path . -o -name '*.rdb' -o -name '*.aof' -o -path './appendonlydir*' \
                -o -name '*.kv' -o -path './*.kv/*' \) -exec chown -h redis {} + || true
            # `appenddirname` may give the folder of the AOF another name.
            for manifest in ./*/*.manifest; do
                [ ! -f "$manifest" ] || find "${manifest%/*}" -xdev -maxdepth 1 -exec chown -h redis {} + || true
            done
        fi
        exec setpriv --reuid=redis --regid=redis --clear-groups --inh-caps=-all "$0" "$@"
    fi
    if [ "$(umask)" = 0022 ]; then
        umask 0077
    fi
    set -f
    # shellcheck disable=SC2086 # The variable holds several options.
    exec "$@" ${VALKEY_EXTRA_FLAGS:-}
    ;;
esac

exec "$@"
