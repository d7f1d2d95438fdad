#!/usr/bin/env bash
# Installs a project with several modules, and runs its functions on the network in CIRO_NODE: with its
# requirements.txt, and then with a uv.lock. Downloads some Python packages and a model of 90 MB.
#
#   examples/project/run.sh [DIRECTORY [IMAGE]]     by default ./project. The image must have this machine's Python
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "${1:-project}" && cd "${1:-project}" && cp -r "$here"/{topics,main.py,pyproject.toml,requirements.txt,.gitignore} .

python3 -m venv venv && . venv/bin/activate
pip install --quiet --disable-pip-version-check -r requirements.txt -e . "$here/../../sdk/python"
hf download --quiet --local-dir model Xenova/all-MiniLM-L6-v2 tokenizer.json onnx/model.onnx >/dev/null
python main.py requirements.txt "${@:2}"

# A lock file has the addresses of an index, so it is made here.
uv add --quiet --no-sync --constraints requirements.txt numpy
python main.py uv.lock "${@:2}"
