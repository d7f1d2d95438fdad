# shellcheck shell=bash
# For the examples: a node and a worker, which end with the script. Their logs are in the working directory.

sdk=$(cd "$(dirname "${BASH_SOURCE[0]}")/../sdk/python" && pwd)

start_node() {
  data=$(mktemp -d)
  trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$data"' EXIT
  ciro-coordinator start --data-dir "$data/node" --api-bind 127.0.0.1:0 --p2p-port 0 2>node.log &
  until [ -s "$data/node/node.json" ]; do
    kill -0 $! 2>/dev/null || { cat node.log >&2; exit 1; }
    sleep 0.2
  done
}

# address PREFIX: the node's first address that begins so.
address() { grep -o "$1[^\"]*" "$data/node/node.json" | sed -n 1p; }

# start_worker CONFIG
start_worker() { ciro-worker --config "$1" --data-dir "$data/worker" --coordinator "$(address /ip4/)" 2>worker.log & }

# start_cluster WORKER_CONFIG
start_cluster() { start_node && start_worker "$1"; }

# With your own cluster, --node takes the place of --local.
ciro() { ciro-coordinator --local="$data/node" "$@"; }

# Python with the package `ciro`, which is installed into ./venv unless python3 has it.
python_client() {
  local python=python3
  if ! python3 -c 'import ciro' 2>/dev/null; then
    python=venv/bin/python
    [ -x "$python" ] || python3 -m venv venv
    "$python" -c 'import ciro' 2>/dev/null || venv/bin/pip install --quiet --disable-pip-version-check "$sdk" >&2
  fi
  CIRO_NODE=$(address http://) "$python" "$@"
}
