# shellcheck shell=bash
# For bench.sh: the parts `peers`, `slots` and `scale`. All workers have their default settings.

ETCD_VERSION=v3.7.5 NATS_VERSION=v2.15.4 HYPERQUEUE_VERSION=0.27.0
PEER_ROUNDS=3 PEER_SECS=8 PEER_JOBS=30000 COMMAND_JOBS=3000
PEERS=$(cache_dir)/peers-etcd-$ETCD_VERSION-nats-$NATS_VERSION
PEER_DIR=$ROOT/run/bench-peers
PEER_PIDS=() PORTS=()

build_peers() {
  command -v go >/dev/null || die 'etcd and NATS are built from their Go modules: install Go 1.27 or newer'
  mkdir -p "$PEERS" && go -C "$ROOT/tests/bench/peers" build -o "$PEERS/load" . || return
  [ -x "$PEERS/nats-server" ] || GOBIN=$PEERS go install "github.com/nats-io/nats-server/v2@$NATS_VERSION" || return
  # `go install` refuses etcd's module, because it has `replace` lines.
  [ -x "$PEERS/etcd" ] || (
    source=$(mktemp -d) && trap 'rm -rf "$source"' EXIT && cd "$source" && go mod init peer &&
      go get "go.etcd.io/etcd/server/v3@$ETCD_VERSION" && go build -mod=mod -o "$PEERS/etcd" go.etcd.io/etcd/server/v3
  )
}

stop_peers() {
  [ ${#PEER_PIDS[@]} = 0 ] || { kill -KILL "${PEER_PIDS[@]}" && wait "${PEER_PIDS[@]}"; } 2>/dev/null
  PEER_PIDS=()
  rm -rf "$PEER_DIR"
}

# Sets PORTS to six free ports: three for clients, then three for the servers among themselves.
prepare_peers() {
  local n
  devnet down >/dev/null && mkdir -p "$PEER_DIR" || die "could not prepare $PEER_DIR"
  for n in {0..5}; do free_port "PORTS[$n]"; done
}

# peer_load LOAD AMOUNT: sets RATE, and ends the servers.
peer_load() {
  local -a clients=("${PORTS[@]::3}")
  step "load $*"
  RATE=$("$PEERS/load" "$@" "${clients[@]/#/127.0.0.1:}") || die "the load on $1 failed"
  stop_peers
}

etcd_rate() {
  local n members=''
  prepare_peers
  for n in 0 1 2; do members+="${members:+,}m$n=http://127.0.0.1:${PORTS[n + 3]}"; done
  for n in 0 1 2; do
    "$PEERS/etcd" --name "m$n" --data-dir "$PEER_DIR/$n" --initial-cluster "$members" --log-level error \
      --{listen,advertise}-client-urls="http://127.0.0.1:${PORTS[n]}" \
      --{listen,initial-advertise}-peer-urls="http://127.0.0.1:${PORTS[n + 3]}" >"$PEER_DIR/$n.log" 2>&1 &
    PEER_PIDS+=($!)
  done
  peer_load etcd "$PEER_SECS"
}

nats_rate() {
  local n routes=''
  prepare_peers
  for n in 3 4 5; do routes+="${routes:+,}nats://127.0.0.1:${PORTS[n]}"; done
  for n in 0 1 2; do
    cat >"$PEER_DIR/$n.conf" <<END
server_name: n$n
listen: 127.0.0.1:${PORTS[n]}
jetstream { store_dir: "$PEER_DIR/$n", sync_interval: always }
cluster { name: peers, listen: 127.0.0.1:${PORTS[n + 3]}, routes: [$routes] }
END
    "$PEERS/nats-server" --config "$PEER_DIR/$n.conf" >"$PEER_DIR/$n.log" 2>&1 &
    PEER_PIDS+=($!)
  done
  peer_load nats "$PEER_JOBS"
}

# Starts as many `sha256sum` at a time as there are cores.
xargs_rate() {
  local began
  devnet down >/dev/null
  began=$(now_ms)
  yes /dev/null | head -n "$COMMAND_JOBS" | xargs -n 1 -P "$(nproc)" sha256sum >/dev/null
  RATE=$((COMMAND_JOBS * 1000 / ($(now_ms) - began)))
}

# HyperQueue listens on all interfaces, so it gets a network of its own.
hyperqueue_rate() {
  local tools
  devnet down >/dev/null
  need_tools ip:iproute2
  tools=$(python_tools hyperqueue "hyperqueue==$HYPERQUEUE_VERSION") || die 'could not install HyperQueue'
  RATE=$(unshare --map-root-user --net --uts sh -c 'hostname localhost && ip link set lo up && exec "$@"' - \
    "$tools/python" "$ROOT/tests/bench/hyperqueue_rate.py" "$COMMAND_JOBS") || die 'the load on HyperQueue failed'
  # Its server prints a table first.
  RATE=${RATE##*$'\n'}
}

fresh_defaults() { CIRO_DEVNET_WORKER_FLAGS=--noop fresh; }

# beside PEER ARGUMENTS...: one round of the peer, and of our bench with these arguments.
beside() {
  local peer=$1
  shift
  "${peer}_rate"
  fresh_defaults
  bench "beside_$peer" "$@"
  say "$(value "beside_$peer" .results.jobs_per_sec) $RATE" | tee -a "$OUT/$peer.tsv"
}

peers() {
  local round peer
  build_peers || die 'could not build etcd and NATS'
  rm -f "$OUT"/{etcd,nats,xargs,hyperqueue}.tsv
  for ((round = 0; round < PEER_ROUNDS; round++)); do
    beside etcd submit --clients 256 --duration-secs "$PEER_SECS"
    beside nats e2e --jobs "$PEER_JOBS"
    beside xargs e2e --type sha256 --jobs "$COMMAND_JOBS"
    beside hyperqueue e2e --type sha256 --jobs "$COMMAND_JOBS"
  done
  for peer in etcd nats xargs hyperqueue; do bench "$peer" ratio "$OUT/$peer.tsv"; done
}

slots() {
  local slots=$((3 * $(nproc)))
  fresh_defaults
  try_bench idle idle
  try_bench lone_job e2e --jobs 200 --batch 1 --clients 1 --one-by-one
  try_bench short e2e --type sleep --payload 0.02 --jobs $((slots * 500)) --slots "$slots"
  # Long jobs take a third of the slots.
  for ((slots /= 3; slots > 0; slots--)); do
    "$(bin ciro-coordinator)" --node "$(apis | head -n 1)" job submit --type sleep --payload 10 >/dev/null
  done
  try_bench mix e2e --jobs 1000 --batch 1 --clients 4 --one-by-one
  devnet down >/dev/null
  far_worker
}

far_worker() {
  rm -f "$OUT/far.json"
  unshare --net true 2>/dev/null || { warn 'a far worker needs network namespaces, and so root'; return; }
  need_tools python3 ip:iproute2 nft:nftables conntrack
  python3 -B "$ROOT/tests/wan/trials.py" busy | sed -n 's/.*: \([0-9.]*\) %$/{"results": {"percent": \1}}/p' | tee "$OUT/far.json"
}

# The same work behind a longer queue. tests/bench/crowd.py does it with more workers.
scale() {
  local size
  for size in 20000 60000 "$WAITING"; do
    fresh_defaults
    try_bench "queue_$size" e2e --jobs "$size" --timeout-secs 900
  done
}
