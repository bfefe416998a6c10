#!/usr/bin/env bash
# A wrapper of rustc for `make test ALL=1`, which optimizes the code in which the long tests spend their time.
#
# Optimization triples the time to compile a crate. A Cargo profile cannot do this job, because it would apply to a
# package's unit tests and to all integration tests as well.
name=''
kind=library
previous=''
for argument; do
    [[ $previous != --crate-name ]] || name=$argument
    [[ $argument != --test ]] || kind='test'
    previous=$argument
done
# These flags keep KV's assertions and overflow checks. They drop the checks within the standard library's unsafe code,
# which are slow to compile and to run, and which only a crate with unsafe code of its own can fail.
checks=(-C debug-assertions=off -C overflow-checks=on --cfg debug_assertions -A explicit_builtin_cfgs_in_flags)
[[ $name != kv_lua && $name != kv_server && $name != kv_standalone ]] || checks=(-C debug-assertions=on)
optimized=" checkers client coordination core json lua native node redis resp search simulated_net storage"
optimized+=" transactions wire "
if [[ $name == ___ || -z $name ]]; then
    exec "$@" # Cargo's queries
elif [[ $kind == library && $optimized == *" ${name#kv_} "* ]]; then
    exec "$@" "${checks[@]}" -C codegen-units=1 -C opt-level=s
fi
exec "$@" "${checks[@]}" -C codegen-units=1
