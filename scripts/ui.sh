#!/usr/bin/env bash
# Tools for the web UI in src/api/ui. See `scripts/ui.sh help`.
set -uo pipefail
. "$(dirname "$0")/lib.sh"
cd "$ROOT" || exit

TOOLS=tests/ui/node_modules/.bin
SOURCES=('src/api/ui/*.{js,ts}' 'tests/ui/*.js')

usage() {
  cat <<'TEXT'
scripts/ui.sh — work on the web UI

  scripts/ui.sh serve URL           serve the files on disk with the API of this node, so that a change needs no build
  scripts/ui.sh format              format the source and its tests
  scripts/ui.sh check               format, lint, and types against the API of a real node
  scripts/ui.sh test [NAME...]      scenarios in Chromium: the usual ones, or tests/ui/NAME.test.js, such as wallet
  scripts/ui.sh screenshots [DIR]   the pictures in docs/images; with DIR, every page in all sizes and colours

The programs are those in CIRO_BIN_DIR, or in target/debug. With CIRO_UI_FROM_DISK=1, scenarios and pictures use the files
on disk. CIRO_CHROMIUM names the browser, if it is not `chromium` on the PATH.
TEXT
}

install_tools() {
  need_tools node:nodejs npm
  [ tests/ui/node_modules/.package-lock.json -nt tests/ui/package-lock.json ] ||
    npm ci --prefix tests/ui --no-audit --no-fund --loglevel error || die 'npm could not install the tools of tests/ui'
}

need_browser() {
  [ -n "${CIRO_CHROMIUM:-}" ] || need_tools chromium
  scripts/postgres.sh fetch
}

stories() {
  local name status=0
  for name in "$@"; do node "tests/ui/$name.test.js" || status=1; done
  return "$status"
}

prettier() { "$TOOLS/prettier" --no-config --print-width 120 --log-level warn "$1" "${SOURCES[@]}"; }

case ${1:-help} in
  serve) need_tools node:nodejs && exec node tests/ui/proxy.js "${2:?name a node, such as http://127.0.0.1:8080}" ;;
  format) install_tools && prettier --write ;;
  check)
    install_tools && prettier --check && "$TOOLS/eslint" --config tests/ui/eslint.config.js src/api/ui tests/ui/*.js && stories types
    ;;
  test)
    shift
    [ $# -gt 0 ] || set -- main operator jobs runs names batches access shares quality
    install_tools && need_browser && stories "$@"
    ;;
  screenshots) install_tools && need_browser && node tests/ui/screenshots.js "${@:2}" ;;
  help | --help | -h) usage ;;
  *) usage >&2 && exit 2 ;;
esac
