#!/usr/bin/env bash
# From nothing to the most frequent words of a text: one job splits it, 200 count, and one adds their counts. The client
# has ended before the worker starts, and the result is fetched later.
#
#   examples/pipeline/run.sh [DIRECTORY]     by default ./pipeline; python3 and both programs must be on the PATH
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../cluster.sh"
mkdir -p "${1:-pipeline}" && cd "${1:-pipeline}"

cat "$here"/../../docs/*/*.md >text
start_node
last=$(python_client "$here/submit.py" text)

start_worker "$here/worker.toml"
python_client -c "import ciro; ciro.Client().job('$last').result().save('top')"

cat top
[ "$(head -n 1 top)" = "$(tr -cs A-Za-z '\n' <text | grep -cx the) the" ]
