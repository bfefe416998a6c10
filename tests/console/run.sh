#!/usr/bin/env bash
# Lints and type-checks the web console, then tests it in Chromium against the programs in the given directory.
# A second argument selects one test file.
set -euo pipefail
KV_BIN=$(realpath "${1:?the directory with kv-server and kv-cli}")
export KV_BIN
cd "$(dirname "$0")"

npm ci --silent --no-audit --no-fund
# The script of the Node.js clients is older than this check.
git ls-files -- :/'*.'{js,mjs,ts,css} './*.json' ':/!tests/clients/redis_client.mjs' |
    xargs npx biome ci --error-on-warnings --config-path biome.json
npx tsc
# Some tests measure time, so they run one at a time.
node --test --test-concurrency 1 --test-timeout 600000 --test-reporter spec "./${2:-*.test.js}"
