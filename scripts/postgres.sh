#!/usr/bin/env bash
# A real PostgreSQL on this machine, on request with TLS, a standby, and PgBouncer in front.
#
# See `scripts/postgres.sh help`. All files are in the run directory. The script signals only processes that it started,
# which it identifies by pid and start time.
set -uo pipefail
. "$(dirname "$0")/lib.sh"

RUN=${CIRO_POSTGRES_DIR:-$ROOT/run/postgres}
READY_SECS=120
STOP_SECS=60
PORT='' FOR='' TLS=no POOLER=no STANDBY=no

usage() {
  cat <<TEXT
scripts/postgres.sh — one PostgreSQL on this machine

  scripts/postgres.sh start [--port N] [--tls] [--pooler] [--standby] [--for PID]
                                          start the server and print its URL; existing data is kept
  scripts/postgres.sh stop                stop it; its data is kept
  scripts/postgres.sh crash               end the server at once, as a failure would
  scripts/postgres.sh promote             end the server, make the standby the server, and print the URL
  scripts/postgres.sh url [standby]       print the URL for nodes, or that of the standby
  scripts/postgres.sh psql ARGUMENTS...   run psql as a superuser in the database ciro; also pg_dump
  scripts/postgres.sh remove              stop it and delete the run directory
  scripts/postgres.sh fetch               only install the programs. No service is started

options
  --dir DIR     the run directory, before any argument for psql     now: $RUN
  --port N      the port on 127.0.0.1; by default a free port, which is kept for later starts
  --tls         a certificate for localhost. The server sends it without its chain, which is in DIR/ca.pem
  --pooler      put PgBouncer in front, in transaction mode. It follows a promotion
  --standby     add a streaming replica
  --for PID     for tests: stop everything and delete its data when process PID ends

The database ciro belongs to the role ciro, which is no superuser. The last four options count at the first start.
TEXT
}

# ------------------------------------------------------------------ installing

find_programs() {
  BIN=$(find /usr/lib/postgresql -path '*/bin/initdb' -printf '%h\n' 2>/dev/null | sort -V | tail -n 1)
  [ -n "$BIN" ]
}

# Debian starts a server only for a cluster that the package creates, so it is told to create none.
fetch() {
  local setting=/etc/postgresql-common/createcluster.d/ciro.conf status=0
  need_tools setsid:util-linux flock:util-linux awk:mawk openssl
  find_programs && return
  step 'installing postgresql'
  apt_install postgresql-common && as_root mkdir -p "${setting%/*}" &&
    as_root tee "$setting" <<<'create_main_cluster = false' >/dev/null && apt_install postgresql || status=1
  as_root rm -f "$setting"
  [ "$status" = 0 ] && find_programs || die 'could not install PostgreSQL (on Debian: apt-get install postgresql)'
}

pooler_program() { type -P pgbouncer || printf '%s/usr/sbin/pgbouncer' "$(unpacked pgbouncer)"; }

# PostgreSQL refuses to run as root.
ORDINARY=()
[ "$(id -u)" != 0 ] || ORDINARY=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups)

hand_over() { [ "$(id -u)" != 0 ] || chown -R nobody: "$@"; }

# Makes the run directory. If the server's user can not get there, as below /root, it is a link to another place.
make_run_dir() {
  local elsewhere
  [ ! -e "$RUN" ] || [ -z "$(ls -A "$RUN")" ] || die "$RUN exists and has no PostgreSQL of this script: use another --dir"
  mkdir -p "$RUN" && hand_over "$RUN" || die "cannot write to $RUN"
  if ! "${ORDINARY[@]}" test -w "$RUN"; then
    elsewhere=/var/tmp/ciro-postgres.$$.$RANDOM && mkdir "$elsewhere" && hand_over "$elsewhere" && rmdir "$RUN" &&
      ln -s "$elsewhere" "$RUN" || die "cannot make a directory for $RUN in /var/tmp"
  fi
  chmod 700 "$RUN"
  RUN=$(realpath "$RUN")
}

# ------------------------------------------------------------------ the first start

certificate() { # NAME EXTENSION [ISSUER]
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj "/CN=$1" -config /dev/null \
    -keyout "$RUN/$1.key" -out "$RUN/$1.pem" -addext "$2" ${3:+-CA "$RUN/$3.pem" -CAkey "$RUN/$3.key"} 2>>"$RUN/setup.log"
}

set_up_tls() {
  certificate root basicConstraints=critical,CA:true && certificate issuer basicConstraints=critical,CA:true root &&
    certificate localhost subjectAltName=DNS:localhost issuer && cat "$RUN/issuer.pem" "$RUN/root.pem" >"$RUN/ca.pem" &&
    printf "ssl = on\nssl_cert_file = '%s'\nssl_key_file = '%s'\n" "$RUN/localhost.pem" "$RUN/localhost.key" \
      >>"$RUN/first/data/postgresql.conf"
}

new_part() { # NAME [PORT]
  local port=${2:-}
  [ -n "$port" ] || free_port port
  mkdir "$RUN/$1" && printf '%s\n' "$port" >"$RUN/$1/port" && : >"$RUN/$1/this-is-a-postgres" && hand_over "$RUN/$1"
}

set_up() {
  make_run_dir
  openssl rand -hex 16 >"$RUN/password" && printf first >"$RUN/primary" && new_part first "$PORT" && hand_over "$RUN" &&
    (cd / && "${ORDINARY[@]}" "$BIN/initdb" -D "$RUN/first/data" -U admin --pwfile "$RUN/password" -A scram-sha-256 \
      -E UTF8 --locale C --no-sync) >>"$RUN/setup.log" 2>&1 && { [ "$TLS" = no ] || set_up_tls; } && hand_over "$RUN" ||
    { tail_of_log "$RUN/setup.log"; die 'could not set up PostgreSQL'; }
  start_server first
  client psql first -q -d postgres <<<"create role ciro login password '$(<"$RUN/password")'; create database ciro owner ciro;" ||
    die 'could not create the database'
  [ "$POOLER" = no ] || new_part pooler
  [ "$STANDBY" = no ] || { new_part second && client pg_basebackup first -D "$RUN/second/data" -R -c fast -N && hand_over "$RUN"; } ||
    die 'could not set up the standby'
}

# ------------------------------------------------------------------ running

primary() { cat "$RUN/primary"; }
running() { pid_of "$RUN/$1/pid" >/dev/null; }

client() { # PROGRAM PART ARGUMENT...
  PGHOST=127.0.0.1 PGPORT=$(<"$RUN/$2/port") PGUSER=admin PGPASSWORD=$(<"$RUN/password") PGDATABASE=ciro \
    "$BIN/$1" "${@:3}"
}

launch() { # PART COMMAND...: starts it, and waits until it accepts connections
  local part=$1 deadline=$((SECONDS + READY_SECS))
  running "$part" && return
  (cd / && exec setsid "${@:2}") >>"$RUN/$part/log" 2>&1 </dev/null 8>&- 9>&- &
  remember_process $! "$RUN/$part/pid"
  disown
  [ -z "$FOR" ] || guard "$FOR" "$RUN/$part" 10 this-is-a-postgres
  until client pg_isready "$part" -q -U ciro; do
    running "$part" && [ "$SECONDS" -lt "$deadline" ] || { tail_of_log "$RUN/$part/log"; die 'PostgreSQL did not start'; }
    sleep 0.1
  done
}

start_server() {
  launch "$1" "${ORDINARY[@]}" "$BIN/postgres" -D "$RUN/$1/data" -p "$(<"$RUN/$1/port")" -h 127.0.0.1 -k ''
}

configure_pooler() {
  printf '"ciro" "%s"\n' "$(<"$RUN/password")" >"$RUN/pooler/users"
  cat >"$RUN/pooler/ini" <<END
[databases]
ciro = host=127.0.0.1 port=$(<"$RUN/$(primary)/port")
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $(<"$RUN/pooler/port")
unix_socket_dir =
auth_type = scram-sha-256
auth_file = $RUN/pooler/users
pool_mode = transaction
server_login_retry = 1
END
  [ "$(id -u)" != 0 ] || printf 'user = nobody\n' >>"$RUN/pooler/ini"
}

start() {
  local part
  [ -e "$RUN/primary" ] || set_up
  for part in first second; do [ ! -d "$RUN/$part" ] || start_server "$part"; done
  [ ! -d "$RUN/pooler" ] || { configure_pooler && launch pooler "$(pooler_program)" "$RUN/pooler/ini"; }
  url
}

url() {
  local part
  part=$(primary)
  [ ! -d "$RUN/pooler" ] || part=pooler
  [ "${1:-}" != standby ] || part=second
  [ -d "$RUN/$part" ] || die "there is no standby in $RUN"
  say "postgresql://ciro:$(<"$RUN/password")@127.0.0.1:$(<"$RUN/$part/port")/ciro"
}

# end SIGNAL PART: INT is PostgreSQL's fast shutdown, QUIT its immediate one.
end() {
  signal_process "$1" "$RUN/$2/pid" || return 0
  ends "$RUN/$2/pid" "$STOP_SECS" || stop_process "$RUN/$2/pid" 1
}

stop() { end TERM pooler && end "$1" second && end "$1" first; }

promote() {
  [ "$(primary)" = first ] && running second || die "no standby runs in $RUN"
  end QUIT first && rm -rf "$RUN/first" && printf second >"$RUN/primary"
  client psql second -qAt -c 'select pg_promote()' >/dev/null || die 'the standby was not promoted'
  ! running pooler || { configure_pooler && signal_process HUP "$RUN/pooler/pid"; }
  url
}

main() {
  local command=${1:-help} link
  [ $# -eq 0 ] || shift
  while [ $# -gt 0 ]; do
    case "$1" in
      --dir) RUN=${2:?--dir needs a directory} && shift ;;
      --port) PORT=${2:?--port needs a number} && shift ;;
      --for) FOR=${2:?--for needs a pid} && shift ;;
      --tls) TLS=yes ;;
      --pooler) POOLER=yes ;;
      --standby) STANDBY=yes ;;
      *) break ;;
    esac
    shift
  done
  link=$(realpath -ms "$RUN") RUN=$(realpath -m "$RUN")
  case "$command" in
    start | fetch) [ $# -eq 0 ] || die "unknown option '$1': see scripts/postgres.sh help"; fetch >&2 ;;
    stop | remove) [ -e "$RUN/primary" ] || return 0 ;;
    crash | promote | url | psql | pg_dump) [ -e "$RUN/primary" ] && find_programs || die "no PostgreSQL in $RUN. Start one: scripts/postgres.sh start" ;;
    help | -h | --help) usage && return ;;
    *) usage >&2; die "unknown command: $command" ;;
  esac
  case "$command" in
    fetch) pooler_program >/dev/null ;;
    start | promote) "$command" ;;
    stop) stop INT ;;
    crash) end QUIT "$(primary)" ;;
    url) url "$@" ;;
    psql) client psql "$(primary)" -X "$@" ;;
    pg_dump) client pg_dump "$(primary)" "$@" ;;
    remove) stop QUIT && rm -rf "$RUN" "$link" ;;
  esac
}

main "$@"
