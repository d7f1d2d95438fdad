#!/usr/bin/env bash
# From nothing to a streamed answer: llama.cpp behind a worker, and OpenAI's package in front of a node.
#
#   examples/chat/run.sh [DIRECTORY]     by default ./chat; python3, curl, both programs, and llama-server or
#                                        micromamba must be on the PATH
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../cluster.sh"
mkdir -p "${1:-chat}" && cd "${1:-chat}"
model=HuggingFaceTB/SmolLM2-135M-Instruct

PATH=$PATH:$PWD/llama/bin
command -v llama-server >/dev/null ||
  micromamba create --quiet --yes --prefix "$PWD/llama" --override-channels --channel conda-forge 'llama.cpp=*=cpu*'
[ -x venv/bin/python ] || python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check gguf huggingface_hub openai
[ -e model.gguf ] || { venv/bin/python "$here/convert.py" "$model" model.part && mv model.part model.gguf; }

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
cat >worker.toml <<TOML
[jobs.model]
server = { url = "http://127.0.0.1:$port", parallel = 2, prices."*" = { input = 100000000, output = 400000000 } }
TOML
start_cluster worker.toml
llama-server --model model.gguf --alias "$model" --port "$port" --parallel 2 --threads 1 >server.log 2>&1 &

OPENAI_BASE_URL=$(address http://)/v1
until curl -sf "$OPENAI_BASE_URL/models" | grep -q "$model"; do
  kill -0 $! 2>/dev/null || { cat server.log >&2; exit 1; }
  sleep 0.2
done
OPENAI_API_KEY=$(ciro token create --name chat --can submit 2>token.log)
export OPENAI_BASE_URL OPENAI_API_KEY
venv/bin/python "$here/client.py" 'What is the capital of France?' | tee answer
grep -q Paris answer
ciro job cost --client chat
