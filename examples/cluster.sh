# shellcheck shell=bash
# For the examples: a node and a worker, which end with the script. Their logs are in the working directory.

# start_cluster WORKER_CONFIG
start_cluster() {
  local address
  data=$(mktemp -d)
  trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$data"' EXIT
  ciro-coordinator start --data-dir "$data/node" --api-bind 127.0.0.1:0 --p2p-port 0 2>node.log &
  until [ -s "$data/node/node.json" ]; do
    kill -0 $! 2>/dev/null || { cat node.log >&2; exit 1; }
    sleep 0.2
  done
  address=$(grep -o '/ip4/[^"]*' "$data/node/node.json" | sed -n 1p)
  ciro-worker --config "$1" --data-dir "$data/worker" --coordinator "$address" 2>worker.log &
}

# With your own cluster, --node takes the place of --local.
ciro() { ciro-coordinator --local="$data/node" "$@"; }
