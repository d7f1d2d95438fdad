# shellcheck shell=bash
# SSH into a container in the guest of the step `host`. The client is this machine's OpenSSH, through `ciro connect`.

# into_job TOOL ARGUMENT...: ssh, scp or sftp, for which the id of a job is a host.
into_job() { timeout 1800 "$1" -F "$SITE/ssh_config" "${@:2}"; }

configure_ssh() {
  printf '%s\n' "ProxyCommand '$ROOT/scripts/python.sh' ciro connect %h" \
    'StrictHostKeyChecking no' 'UserKnownHostsFile /dev/null' 'LogLevel ERROR' >"$SITE/ssh_config"
}

enters_container() {
  local job script='while :; do date >outputs/next; mv outputs/next outputs/now; sleep 1; done'
  say 'a client enters a container that saves all the time'
  configure_ssh && job=$(on_node job submit --image "$GUEST_IMAGE" --ssh --timeout 1h --save-every 1s -- sh -c "$script") || return
  into_job ssh -n "$job" 'exit 7'
  [ $? = 7 ] && copies_files "$job" && forwards_port "$job" && has_terminal "$job" && on_node job cancel "$job" >/dev/null
}

copies_files() {
  head -c 300000 /dev/urandom >"$SITE/up" && into_job scp "$SITE/up" "$1:up" &&
    into_job sftp -b - "$1" <<<"get up $SITE/down" >/dev/null && cmp "$SITE/up" "$SITE/down"
}

# The listener outlives the connection that has started it.
forwards_port() (
  local near socks
  free_port near && free_port socks && into_job ssh -n "$1" 'echo page >index.html; httpd -p 127.0.0.1:6006' || return
  ssh -F "$SITE/ssh_config" -N -L "$near:job:6006" -D "$socks" "$1" &
  trap 'kill $!' EXIT
  within 600 'ssh -L leads to the page' has_page "127.0.0.1:$near" && has_page --socks5 "127.0.0.1:$socks" 127.0.0.1:6006
)

has_page() { [ "$(curl -sf --max-time 60 --noproxy localhost "$@")" = page ]; }

has_terminal() (
  local tty=$SITE/tty ssh
  rm -f "$SITE/keys" && mkfifo "$SITE/keys" || return
  socat "PTY,link=$tty" - <"$SITE/keys" >"$SITE/screen" &
  exec 3>"$SITE/keys"
  trap 'kill $(jobs -p) 2>/dev/null' EXIT
  within 60 'socat has made a terminal' test -e "$tty" || return
  ssh -F "$SITE/ssh_config" -t "$1" <>"$tty" >&0 &
  ssh=$!
  types 'echo $((5*5))' 25 && stty -F "$tty" rows 30 cols 100 && kill -WINCH $ssh && types 'stty size' '30 100' &&
    echo 'sed s/a/b/' >&3 && types a1 b1 && saves_often "$1" && types a2 b2 &&
    printf '\003' >&3 && types 'echo $((6*7))' 42 && echo exit >&3 && wait $ssh
)

saves_often() {
  for _ in $(seq 50); do
    within 600 'another save' has_saved_since "$1" "$(last_save "$1")" || return
  done
}

# types LINE EXPECTED
types() { within 600 "the terminal shows $2" has_answered "$@"; }

has_answered() { echo "$1" >&3 && sleep 1 && grep -q "^$2" "$SITE/screen"; }

last_save() { on_node --json job get "$1" | jq -r .saved.saved_at; }

has_saved_since() { [ "$(last_save "$1")" != "$2" ]; }
