# shellcheck shell=bash
# PostgreSQL, Prometheus and Grafana for the development network. Part of devnet.sh.
#
# All have their files in the run directory, listen on loopback, and end with the network. Prometheus and Grafana load
# the files in deploy/ as they are.

has_postgres() { [ -e "$RUN/postgres/primary" ]; }
is_observed() { [ -d "$RUN/prometheus" ]; }

postgres() { "$ROOT/scripts/postgres.sh" "$1" --dir "$RUN/postgres" "${@:2}" 9>&-; }

start_postgres() { postgres start >/dev/null || die 'PostgreSQL did not start, see above'; }

# Exported, because process lists show arguments.
export_history_settings() {
  ! has_postgres || { CIRO__DATABASE_URL=$(postgres url) && export CIRO__DATABASE_URL; }
  ! is_observed || export CIRO__METRICS__ENABLED=true
}

url_of() { printf 'http://127.0.0.1:%s' "$(cat "$RUN/$1/port")"; }
answers() { command curl -sf --max-time 2 -o /dev/null "$1"; }

# Where Grafana has its files, if it is installed.
grafana_home() {
  local program
  program=$(type -P grafana) && find /usr/share/grafana "$(dirname "$program")/../share/grafana" -maxdepth 0 2>/dev/null | grep -m 1 .
}

prepare_observers() {
  local name port
  for name in prometheus $(grafana_home >/dev/null && printf grafana); do
    mkdir -p "$RUN/$name" && free_port port && printf '%s\n' "$port" >"$RUN/$name/port"
  done
}

# After the nodes, because Prometheus may need their token.
start_observers() {
  wakes "$RUN/prometheus" || start_prometheus
  [ ! -d "$RUN/grafana" ] || wakes "$RUN/grafana" || start_grafana
}

stop_observers() {
  stop_process "$RUN/grafana/pid" 10
  stop_process "$RUN/prometheus/pid" 10
}

start_prometheus() {
  local dir=$RUN/prometheus home targets token=''
  local -a program=(prometheus)
  if ! type -P prometheus >/dev/null; then
    home=$(unpacked prometheus 9>&-) || die 'Prometheus is not installed (on Debian: apt-get install prometheus)'
    program=("$home/usr/bin/prometheus" --web.local-assets="$home/usr/share/prometheus/web")
  fi
  targets=$(cat "$RUN"/node-*/api.port | sed 's/^/127.0.0.1:/')
  ! secured || token=$(realpath "$RUN/admin.token")
  # JSON is YAML, too.
  jq -n --arg rules "$ROOT/deploy/prometheus/ciro.yml" --arg targets "$targets" --arg token "$token" '{
    global: {scrape_interval: "5s", evaluation_interval: "5s"},
    rule_files: [$rules],
    scrape_configs: [{job_name: "ciro", static_configs: [{targets: ($targets / "\n")}]}
      + if $token == "" then {} else {authorization: {credentials_file: $token}} end]}' >"$dir/prometheus.yml"
  launch "$dir" "${program[@]}" --config.file="$dir/prometheus.yml" --storage.tsdb.path="$dir/data" \
    --web.listen-address="127.0.0.1:$(cat "$dir/port")"
  wait_until "$READY_SECS" "$dir" -- answers "$(url_of prometheus)/-/ready"
}

# Without a login, and without any request to the internet.
start_grafana() {
  local dir database=''
  dir=$(realpath "$RUN/grafana")
  ! has_postgres || database=$(postgres url)
  mkdir -p "$dir"/provisioning/{datasources,dashboards,plugins,alerting}
  DATABASE=$database jq -n --arg prometheus "$(url_of prometheus)" '{apiVersion: 1, datasources: [
    {name: "Prometheus", uid: "prometheus", type: "prometheus", access: "proxy", url: $prometheus, isDefault: true},
    (env.DATABASE | capture(":(?<password>[^:]*)@(?<url>.*)/") | {name: "History", uid: "history", type: "postgres", url,
      user: "ciro", jsonData: {database: "ciro", sslmode: "disable"}, secureJsonData: {password}})]}' \
    >"$dir/provisioning/datasources/ciro.yaml"
  jq -n --arg path "$ROOT/deploy/grafana" '{apiVersion: 1, providers: [{name: "ciro", options: {$path}}]}' \
    >"$dir/provisioning/dashboards/ciro.yaml"
  GF_PATHS_DATA=$dir/data GF_PATHS_LOGS=$dir/data GF_PATHS_PLUGINS=$dir/plugins GF_PATHS_PROVISIONING=$dir/provisioning \
    GF_SERVER_HTTP_ADDR=127.0.0.1 GF_SERVER_HTTP_PORT=$(cat "$dir/port") GF_AUTH_ANONYMOUS_ENABLED=true \
    GF_ANALYTICS_REPORTING_ENABLED=false GF_ANALYTICS_CHECK_FOR_UPDATES=false GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES=false \
    GF_PLUGINS_PREINSTALL_DISABLED=true GF_PLUGINS_PUBLIC_KEY_RETRIEVAL_DISABLED=true GF_NEWS_NEWS_FEED_ENABLED=false \
    launch "$dir" grafana server --homepath "$(grafana_home)"
  wait_until "$((READY_SECS * 3))" "$dir" -- answers "$(url_of grafana)/api/health"
}

observers_json() {
  jq -nc --arg prometheus "$(! is_observed || url_of prometheus)" --arg grafana "$([ ! -d "$RUN/grafana" ] || url_of grafana)" \
    --arg postgres "$(! has_postgres || printf '%s' "$RUN/postgres")" '{$prometheus, $grafana, $postgres} | map_values(if . == "" then null else . end)'
}

what_next_observers() { # COMMAND_LINE
  if has_postgres; then
    say "  jobs in PostgreSQL          $1 history stats --by type"
    say "  the same by SQL             scripts/postgres.sh psql --dir $RUN/postgres -c 'table ciro.daily'"
  fi
  is_observed || return 0
  say "  metrics and alerts          $(url_of prometheus)"
  if [ -d "$RUN/grafana" ]; then
    say "  dashboards                  $(url_of grafana)/d/ciro-cluster"
  else
    say "  dashboards                  need Grafana, which is not installed: see docs/operations/monitoring.md"
  fi
}
