#!/usr/bin/env bash
# A wrapper of rustc for `make test ALL=1`, which optimizes the code in which the long tests spend their time.
#
# Optimization triples the time to compile a crate. A Cargo profile cannot do this job, because it would apply to a
# package's unit tests and to all integration tests as well.
name= kind=library previous=
for argument; do
    [[ $previous != --crate-name ]] || name=$argument
    [[ $argument != --test ]] || kind=test
    previous=$argument
done
case $kind:$name in
    library:kv_api | library:kv_client | library:kv_coordination | library:kv_core | library:kv_lua | library:kv_node | \
        library:kv_redis | library:kv_resp | library:kv_storage | library:kv_wire | test:nookeeper | test:simulation)
        exec "$@" -C opt-level=1 -C debug-assertions=on
        ;;
esac
exec "$@"
