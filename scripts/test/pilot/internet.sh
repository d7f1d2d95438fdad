# shellcheck shell=bash
# For pilot.sh: the hub plays the internet, with an index for pip and uv and a channel for conda.
#
# It has an address that is not private, because the client lets workers fetch packages only from such a host.

INTERNET_ADDRESS=203.0.113.1
INDEX_HOST=index.example
SLOW_LINE=1mbit

mirror() { python3 -B tests/pilot/mirror.py "$@"; }

# fill_mirror: sets MIRROR to a directory in the cache. It is filled again when a list of packages or a tool changes.
fill_mirror() {
  local tools wanted
  MIRROR=$(cache_dir)/pilot-mirror
  wanted=$(cat tests/pilot/{mirror.py,conda/*,uv/*} sdk/python/{pyproject.toml,src/ciro/_runs/on_worker/_ciro_run/tools.py} | sha256sum)
  [ "$(cat "$MIRROR/filled" 2>/dev/null)" != "$wanted" ] || return 0
  type -P micromamba >/dev/null || skip "the channel is filled with micromamba, which is missing: A LAB'S MONTH WAS NOT CHECKED" || return
  step "downloading the lab's packages into $MIRROR"
  tools=$(python_tools lab-pip pip) &&
    rm -rf "$MIRROR" &&
    mirror fill "$MIRROR" "$tools/pip" "$SITE"/dist/*.whl tabulate "$(grep -o 'tensorboard==[0-9.]*' tests/pilot/uv/pyproject.toml)" &&
    say "$wanted" >"$MIRROR/filled"
}

open_internet() {
  local names
  names="$INDEX_HOST $(mirror hosts)" &&
    fill_mirror &&
    make_certificate "$names" &&
    ip -n "$HUB" address add "$INTERNET_ADDRESS/32" dev hub &&
    say "$INTERNET_ADDRESS $names" >>"$SITE/names" &&
    kill -HUP "$(cat "$SITE/dns.pid")" || return
  on_hub python3 -B tests/pilot/mirror.py serve "$MIRROR" "$SITE"/internet.{crt,key} >"$SITE/internet.log" 2>&1 &
  within 30 'the index answers' on_hub curl -sf --noproxy '*' --cacert "$SITE/ca.crt" \
    --resolve "$INDEX_HOST:443:$INTERNET_ADDRESS" "https://$INDEX_HOST/simple/"
}

# make_certificate NAMES: its CA exists only for this site, and only the site's machines trust it.
make_certificate() {
  local -a new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
  "${new[@]}" -subj /CN=pilot-ca -addext keyUsage=keyCertSign -keyout "$SITE/ca.key" -out "$SITE/ca.crt" 2>/dev/null &&
    "${new[@]}" -subj /CN=pilot -CA "$SITE/ca.crt" -CAkey "$SITE/ca.key" -addext basicConstraints=CA:FALSE \
      -addext "subjectAltName=DNS:${1// /,DNS:}" -keyout "$SITE/internet.key" -out "$SITE/internet.crt" 2>/dev/null
}

connect_to_internet() {
  local etc=$SITE/machines/$1/etc
  cp "$SITE/ca.crt" "$etc/ssl/certs/ca-certificates.crt" &&
    printf '[global]\nindex-url = https://%s/simple\ncert = /etc/ssl/certs/ca-certificates.crt\nquiet = 1\n' "$INDEX_HOST" >"$etc/pip.conf" &&
    plug_cable "$1"
}

plug_cable() { ip -n "$HUB-$1" link set eth0 up && ip -n "$HUB-$1" route replace default via "$HUB_ADDRESS"; }

pull_cable() { ip -n "$HUB-$1" link set eth0 down; }

# slow_down MACHINE: limits both directions of its line.
slow_down() {
  local address
  local -a limit=(root tbf rate "$SLOW_LINE" burst 16kb latency 300ms)
  address=$(address_of "$1")
  tc -n "$HUB-$1" qdisc add dev eth0 "${limit[@]}" && tc -n "$HUB" qdisc add dev "to-${address##*.}" "${limit[@]}"
}

# bytes_on_line MACHINE: the sum of both directions so far.
bytes_on_line() { ip -n "$HUB-$1" -json -stats link show eth0 | jq '.[0].stats64 | .rx.bytes + .tx.bytes'; }
