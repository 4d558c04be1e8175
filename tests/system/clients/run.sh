#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make clients: installs the newest Redis clients into DIR, and tries rguard-kv with them. usage: run.sh DIR
set -eu
node -e 'process.exit(+(parseInt(process.versions.node) < 26))' || { echo "raftguard: make clients needs Node.js 26" >&2; exit 1; }
mkdir -p "$1"
dir=$(cd "$1" && pwd)
npm install --prefix "$dir" --ignore-scripts --no-audit --no-fund --loglevel=error redis@latest ioredis@latest
if command -v micromamba >/dev/null && [ ! -d "$dir/conda/redis" ]; then
    micromamba create -q -y -p "$dir/conda" --override-channels -c conda-forge --no-deps redis-py ||
        echo "clients: no redis-py from conda-forge; the installed one is used"
fi
export NODE_PATH="$dir/node_modules" PYTHONPATH="${PYTHONPATH:+$PYTHONPATH:}$dir/conda:$PWD/tests/lib"
python=python3
$python -c 'import redis' 2>/dev/null || python=/usr/bin/python3
$python -c 'import redis; print("redis-py", redis.__version__)'
node -e 'for (const p of ["redis", "ioredis"]) console.log(p, require(p + "/package.json").version, "on node", process.version)'
redis-benchmark --version
exec $python -B tests/system/clients/clients.py -v
