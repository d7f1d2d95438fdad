#!/usr/bin/env bash
# From nothing to a transcoded video: makes a clip of about 25 MB, starts a node and a worker, and runs one job.
#
#   examples/transcode/run.sh [DIRECTORY]     by default ./transcode; ffmpeg, python3 and both programs must be on the PATH
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../cluster.sh"
mkdir -p "${1:-transcode}" && cd "${1:-transcode}"

ffmpeg -nostdin -loglevel error -y -f lavfi -i 'testsrc2=size=640x360:duration=10,noise=alls=12:allf=t' \
  -c:v mjpeg -q:v 2 clip.mov

start_cluster "$here/worker.toml"

# All that a client types.
ciro job run --type transcode clip.mov --env CRF=28 --output clip.mp4 --wait-timeout 600

[ "$(ffprobe -v error -show_entries stream=codec_name -of csv=p=0 clip.mp4)" = h264 ]
du -h "$PWD/clip.mov" "$PWD/clip.mp4"

python_client "$here/client.py"
[ "$(stat -c %s small.mp4)" -lt "$(stat -c %s clip.mp4)" ]
