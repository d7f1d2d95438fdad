#!/usr/bin/env bash
# A real S3 server on this machine, for trying and testing: rclone, or MinIO with CIRO_S3_SERVER=minio.
#
#   scripts/s3.sh DIRECTORY PORT    serves the bucket `ciro` from DIRECTORY/ciro until it is ended
#   scripts/s3.sh fetch             only installs the program
#
# The access key is `ciro`, and its secret `only-for-tests`.
set -euo pipefail
. "$(dirname "$0")/lib.sh"

SERVER=${CIRO_S3_SERVER:-rclone}
PREFIX=$(cache_dir)/$SERVER

program() {
  if [ "$SERVER" = rclone ] && rclone serve s3 --help 2>/dev/null | grep -- --auth-key >/dev/null; then
    type -P rclone
    return
  fi
  if [ ! -x "$PREFIX/bin/$SERVER" ]; then
    command -v micromamba >/dev/null || die 'install rclone 1.65 or newer, or micromamba, which fetches it'
    micromamba create --quiet --yes --prefix "$PREFIX" --override-channels --channel conda-forge "${SERVER/minio/minio-server}" >&2
  fi
  echo "$PREFIX/bin/$SERVER"
}

case $#:${1:-} in
  1:fetch) program ;;
  2:*)
    program=$(program)
    mkdir -p "$1/ciro"
    export MINIO_ROOT_USER=ciro MINIO_ROOT_PASSWORD=only-for-tests MINIO_UPDATE=off MINIO_BROWSER=off
    [ "$SERVER" = rclone ] || exec "$program" server --address "127.0.0.1:$2" "$1"
    exec "$program" serve s3 --addr "127.0.0.1:$2" --auth-key ciro,only-for-tests "$1"
    ;;
  *) sed -n '2,7s/^# \?//p' "$0" ;;
esac
