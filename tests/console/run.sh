#!/usr/bin/env bash
# Lints and type-checks the web console, then tests it in Chromium against the programs in the given directory.
# A second argument selects one test file.
set -euo pipefail
KV_BIN=$(realpath "${1:?the directory with kv-server and kv-cli}")
export KV_BIN
cd "$(dirname "$0")"

npm ci --silent --no-audit --no-fund
npx biome ci --error-on-warnings --config-path biome.json ../../src/frontends/http/console/assets ./*.js ./*.json
npx tsc
# Some tests measure time, so they run one at a time.
node --test --test-concurrency 1 --test-reporter spec ./${2:-*.test.js}
