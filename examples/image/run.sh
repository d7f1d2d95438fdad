#!/usr/bin/env bash
# From nothing to the results of your own image: builds it, starts a node and a worker, and runs it on a directory.
#
#   examples/image/run.sh [DIRECTORY]     by default ./image; podman, python3 and both programs must be on the PATH
#
# BASE names another image with busybox to build on.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../cluster.sh"
mkdir -p "${1:-image}" && cd "${1:-image}" && rm -rf results results-of-python

podman build --quiet ${BASE:+--build-arg "BASE=$BASE"} --tag localhost/top-words:1 "$here"
start_cluster "$here/worker.toml"

# All that a client types.
ciro job run --image localhost/top-words:1 --attach data="$here/../../docs/guides" --env TOP=3 --memory 64m \
  --output-dir results --wait-timeout 600 -- top-words data

grep -w the results/jobs.md.top

python_client "$here/client.py" "$here/../../docs/guides"
diff -r results results-of-python
