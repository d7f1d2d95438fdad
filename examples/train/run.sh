#!/usr/bin/env bash
# Trains a small model, kills its worker half way, and compares the result with that of an undisturbed run.
#
#   examples/train/run.sh [DIRECTORY]     by default ./train; python3 and both programs must be on the PATH
# shellcheck disable=SC2154 # start_node sets data
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../cluster.sh"
mkdir -p "${1:-train}" && cd "${1:-train}"

[ -x venv/bin/python ] || python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check scikit-learn
cat >worker.toml <<TOML
[jobs.train]
command = ["$PWD/venv/bin/python", "$here/train.py", "{outputs}"]
checkpoints = true
TOML

start_cluster worker.toml
worker=$!
train=(--type train --payload '' --cpus 1 --save-every 1s)
job=$(ciro job submit "${train[@]}")
until ciro job logs "$job" >first.log 2>&1 && grep '^epoch 200:' first.log && ciro job result "$job" --saved -o saved.tar; do
  sleep 0.2
done

echo 'killing the worker, and starting another one with an empty disk'
kill -KILL "$worker"
ciro-worker --config worker.toml --data-dir "$data/other" --coordinator "$(address /ip4/)" 2>other.log &
ciro job wait "$job" >/dev/null
ciro job logs "$job" >second.log
grep -m 1 '^starting at epoch [1-9]' second.log
tail -n 1 second.log

ciro job result "$job" --output continued.tar
ciro job run "${train[@]}" --output undisturbed.tar 2>undisturbed.log
cmp continued.tar undisturbed.tar
echo 'an undisturbed run gives the same model, byte for byte'
