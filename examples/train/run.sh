#!/usr/bin/env bash
# Trains a small model with `ciro run`, kills the worker half way, and compares the result with an undisturbed run's.
#
#   examples/train/run.sh [DIRECTORY]     by default ./train; python3 and both programs must be on the PATH
# shellcheck disable=SC2154 # cluster.sh sets data and sdk
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../cluster.sh"
mkdir -p "${1:-train}" && cd "${1:-train}"
rm -rf continued undisturbed

[ -x venv/bin/python ] || python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check "$sdk"
PATH=$PWD/venv/bin:$PATH

# `ciro-worker join --run-here` writes such a job type.
python - >worker.toml <<'PYTHON'
import json, os, sys
command = [os.path.realpath(sys.executable), "-S", "{files}/.ciro-packages/ciro_runner.py", "{files}", "{outputs}"]
print("[jobs.python%d_%d]" % sys.version_info[:2], "command = " + json.dumps(command), "checkpoints = true", sep="\n")
PYTHON
start_cluster worker.toml
worker=$!
until [ -s "$data/worker/worker.json" ]; do sleep 0.2; done

# From here on, `ciro` is the command of the Python package. With your own cluster, `ciro login` replaces the variable.
unset -f ciro
CIRO_NODE=$(address http://) results=$PWD
export CIRO_NODE
mkdir "$data/train" && cp "$here"/{train.py,requirements.txt} "$data/train" && cd "$data/train"

ciro run --into "$results/undisturbed" python train.py | tail -n 1

name=$(ciro run --detach --resumable --save-every 1s python train.py)
until [ -e "$data/saved/model.npz" ]; do ciro fetch "$name" --into "$data/saved" 2>/dev/null; done
echo 'killing the worker, and starting another one with an empty disk'
kill -KILL "$worker"
ciro-worker --config "$results/worker.toml" --data-dir "$data/other" --coordinator "$(address /ip4/)" 2>"$results/other.log" &
ciro logs --follow "$name" >/dev/null
ciro fetch "$name" --into "$results/continued"

grep '^starting at epoch [1-9]' "$results/continued/ciro-output.log"
cmp "$results"/{continued,undisturbed}/model.npz
echo 'the undisturbed run has given the same model, byte for byte'
