#!/usr/bin/env bash
# From nothing to the vectors of a directory of texts: starts a model server, a node and a worker, runs one job for each
# text, and finds the text that answers a question. Downloads some Python packages and a model of 90 MB.
#
#   examples/embeddings/run.sh [DIRECTORY]     by default ./embeddings; python3, jq and both programs must be on the PATH
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../cluster.sh"
mkdir -p "${1:-embeddings}/texts" && cd "${1:-embeddings}" && rm -rf vectors

python3 -m venv venv && venv/bin/pip install --quiet --disable-pip-version-check -r "$here/requirements.txt"
echo 'Knead the dough, let it rise overnight, and put it into a hot oven.' >texts/bread
echo 'A star that has burnt its fuel may collapse into a black hole.' >texts/stars
echo 'The goalkeeper saved a penalty in the last minute of the final.' >texts/football

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
CIRO_WORKER__JOBS__EMBED__HTTP__URL=http://127.0.0.1:$port/embed start_cluster "$here/worker.toml"
venv/bin/python "$here/server.py" "$port" 2>server.log &
until (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
  kill -0 $! 2>/dev/null || { cat server.log >&2; exit 1; }
  sleep 0.5
done

# All that a client types.
ciro job submit --type embed texts --tag texts --wait --wait-timeout 300
ciro job result --tag texts --output-dir vectors
ciro job run --type embed --payload 'How do I bake a loaf?' --output question.json

nearest=$(jq -rn --slurpfile question question.json '[inputs | {
  name: input_filename, similarity: ([.vector, $question[0].vector] | transpose | map(.[0] * .[1]) | add)
}] | max_by(.similarity).name' vectors/*)
echo "nearest to the question: $nearest"
[ "$nearest" = vectors/bread ]

[ "$(python_client "$here/client.py")" = texts/bread ]
