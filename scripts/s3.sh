#!/usr/bin/env bash
# A real S3 server on this machine, for trying and testing: rclone, from conda-forge.
#
#   scripts/s3.sh DIRECTORY PORT    serves the bucket `ciro` from DIRECTORY/ciro until it is ended
#   scripts/s3.sh fetch             only installs the program
#
# The access key is `ciro`, and its secret `only-for-tests`.
set -euo pipefail
. "$(dirname "$0")/lib.sh"

PREFIX=$(cache_dir)/rclone

program() {
  if rclone serve s3 --help 2>/dev/null | grep -- --auth-key >/dev/null; then
    type -P rclone
    return
  fi
  if [ ! -x "$PREFIX/bin/rclone" ]; then
    command -v micromamba >/dev/null || die 'install rclone 1.65 or newer, or micromamba, which fetches it'
    micromamba create --quiet --yes --prefix "$PREFIX" --override-channels --channel conda-forge rclone >&2
  fi
  echo "$PREFIX/bin/rclone"
}

case $#:${1:-} in
  1:fetch) program ;;
  2:*)
    rclone=$(program)
    mkdir -p "$1/ciro"
    exec "$rclone" serve s3 --addr "127.0.0.1:$2" --auth-key ciro,only-for-tests "$1"
    ;;
  *) sed -n '2,7s/^# \?//p' "$0" ;;
esac
