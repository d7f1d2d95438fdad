#!/usr/bin/env bash
# From nothing to a transcoded video: makes a clip of about 25 MB, starts a node and a worker, and runs one job.
#
#   examples/transcode/run.sh [DIRECTORY]     by default ./transcode; ffmpeg and both programs must be on the PATH
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "${1:-transcode}" && cd "${1:-transcode}"

ffmpeg -nostdin -loglevel error -y -f lavfi -i 'testsrc2=size=640x360:duration=10,noise=alls=12:allf=t' \
  -c:v mjpeg -q:v 2 clip.mov

data=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$data"' EXIT
ciro-coordinator start --data-dir "$data/node" --api-bind 127.0.0.1:0 --p2p-port 0 2>node.log &
until [ -s "$data/node/node.json" ]; do
  kill -0 $! 2>/dev/null || { cat node.log >&2; exit 1; }
  sleep 0.2
done
address=$(grep -o '/ip4/[^"]*' "$data/node/node.json" | sed -n 1p)
ciro-worker --config "$here/worker.toml" --data-dir "$data/worker" --coordinator "$address" 2>worker.log &

# All that a client types. With your own cluster, --node takes the place of --local.
ciro-coordinator --local="$data/node" job run --type transcode clip.mov --env CRF=28 --output clip.mp4 --wait-timeout 600

[ "$(ffprobe -v error -show_entries stream=codec_name -of csv=p=0 clip.mp4)" = h264 ]
du -h "$PWD/clip.mov" "$PWD/clip.mp4"
