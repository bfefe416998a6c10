#!/bin/sh
# Runs the nodes of this directory in the foreground, until Ctrl-C.
exec "${1:?usage: config/cluster.sh KV_SERVER}" local-cluster "$(dirname "$0")"
