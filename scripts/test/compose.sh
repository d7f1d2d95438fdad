# shellcheck shell=bash
# The step `compose` of test.sh: the Compose commands of docs/guides/deploy.md, with deploy/compose.yml as it is.
#
# Kafka, PostgreSQL and Prometheus are real. Their images are stand-ins, which read the same variables and paths.

step_compose() {
  can_isolate deploy/compose.yml && need_compose && need_docker && scripts/kafka.sh fetch && scripts/postgres.sh fetch &&
    PROMETHEUS=$(unpacked prometheus)/usr/bin/prometheus && given_or_debug_programs && isolated try_compose
}

need_compose() {
  COMPOSE=$(cache_dir)/compose/bin/docker-compose
  [ ! -x "$COMPOSE" ] || return 0
  type -P micromamba >/dev/null || skip 'Compose is installed with micromamba, which is missing: deploy/compose.yml WAS NOT CHECKED' || return
  micromamba create --quiet --yes --prefix "$(cache_dir)/compose" --override-channels --channel conda-forge docker-compose
}

try_compose() {
  step 'the images'
  start_docker --iptables=true --ip-forward=true && mkdir -p "$DOCKER_CONFIG/cli-plugins" && ln -s "$COMPOSE" "$DOCKER_CONFIG/cli-plugins" &&
    kafka_image && postgres_image && prometheus_image || return
  export CIRO_NODE=http://127.0.0.1:8081,http://127.0.0.1:8082,http://127.0.0.1:8083
  compose_starts && services_are_connected && compose_keeps_data && compose_removes_all && return
  compose ps --all
  compose logs --tail 15
  return 1
}

compose() { docker compose -f deploy/compose.yml "$@"; }

# image_of SERVICE
image_of() { compose config --format json | jq -r --arg service "$1" '.services[$service].image'; }

# The class KafkaDockerWrapper turns the variables into a configuration, as in Apache's image.
kafka_image() {
  local java jars
  java=$(readlink -f "$(type -P java)") jars=$(compgen -G "$(cache_dir)/kafka-*/lib" | sort -V | tail -n 1)
  cat >"$SITE/kafka" <<TEXT
mkdir -p /tmp/default /tmp/mounted /tmp/final && cd /tmp/default && touch server.properties log4j2.yaml tools-log4j2.yaml
export CLUSTER_ID=5L6g3nShT-eMCtK--X86sw CLASSPATH='$jars/*' JAVA_TOOL_OPTIONS='-Xmx400m -XX:TieredStopAtLevel=1'
$java kafka.docker.KafkaDockerWrapper setup --default-configs-dir . --mounted-configs-dir ../mounted --final-configs-dir ../final
exec $java kafka.Kafka ../final/server.properties
TEXT
  stand_in "$(image_of kafka)" "CMD [\"sh\", \"$SITE/kafka\"]" "$SITE/kafka" "${java%/bin/java}" /etc/java-*-openjdk "$jars"
}

postgres_image() {
  local programs
  programs=$(compgen -G '/usr/lib/postgresql/*/bin' | sort -V | tail -n 1)
  cat >"$SITE/postgres" <<'TEXT'
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  initdb --username "$POSTGRES_USER" --encoding UTF8 --no-sync
  echo "host all all all $POSTGRES_HOST_AUTH_METHOD" >>"$PGDATA/pg_hba.conf"
  echo "create database $POSTGRES_USER" | postgres --single postgres
fi
exec postgres -k /tmp -c 'listen_addresses=*'
TEXT
  stand_in "$(image_of postgres)" "ENV PATH=$programs:/usr/bin PGDATA=/var/lib/postgresql/data PGHOST=/tmp
    RUN install -d -o nobody -m 700 \$PGDATA
    USER nobody
    STOPSIGNAL SIGINT
    CMD [\"sh\", \"-e\", \"$SITE/postgres\"]" "$SITE/postgres" "$programs" \
    "${programs%/bin}"/lib/{dict_snowball,plpgsql}.so /usr/share/{postgresql,zoneinfo}
}

prometheus_image() {
  stand_in "$(image_of prometheus)" "CMD [\"$PROMETHEUS\", \"--config.file=/etc/prometheus/prometheus.yml\"]" "$PROMETHEUS"
}

compose_starts() {
  local lines
  step "the guide's commands"
  lines=$(commands_under docs/guides/deploy.md Compose) || return
  timeout 900 bash -ec "$lines" >"$SITE/up.log" 2>&1 || { tail_of_log "$SITE/up.log"; return 1; }
  grep "$(digest_of hello)" "$SITE/up.log" || { say 'first-job has not printed its result'; tail_of_log "$SITE/up.log"; return 1; }
  within 180 'three nodes and two workers are healthy' are_healthy 5 &&
    ciro-coordinator --json cluster list | jq -e '[.members[] | select(.voter)] | length == 3' >/dev/null
}

are_healthy() { [ "$(docker ps --quiet --filter health=healthy | wc -l)" = "$1" ]; }

services_are_connected() {
  step 'a job from Kafka, its row in PostgreSQL, and the metrics in Prometheus'
  within 180 'the topics exist' kafka_is_connected &&
    compose exec -T node-1 ciro-coordinator kafka produce --bootstrap kafka:9092 --type sha256 --payload kafka &&
    within 180 'both jobs have a result in Kafka' results_in_kafka 2 && within 120 'both jobs are in the history' rows_in_history 2 &&
    within 120 'Prometheus reads three nodes' prometheus_answers query?query=sum%28up%29 '.data.result[0].value[1] == "3"' &&
    within 30 'Prometheus has the alerts' prometheus_answers rules '.data.groups[0].rules[0]'
}

results_in_kafka() {
  compose exec -T node-1 ciro-coordinator --json kafka tail --bootstrap kafka:9092 --from beginning --timeout 5 |
    jq -se --argjson count "$1" 'map(select(.headers.ce_type == "ciro.job.completed.v1") | .value.job_id) | unique | length == $count'
}

rows_in_history() { [ "$(compose exec -T postgres psql -U ciro -Atc 'select count(*) from ciro.jobs')" = "$1" ]; }

# prometheus_answers PATH CONDITION
prometheus_answers() { curl -sf --max-time 10 "http://127.0.0.1:9090/api/v1/$1" | jq -e "$2"; }

# The second start runs first-job again.
compose_keeps_data() {
  step 'new containers on the same volumes'
  { compose down && compose up -d; } >"$SITE/up.log" 2>&1 || { tail_of_log "$SITE/up.log"; return 1; }
  within 300 'Kafka has the old results and a new one' results_in_kafka 3 && within 120 'so has the history' rows_in_history 3 &&
    ciro-coordinator --json job list --state completed | jq -e '.jobs | length == 3' >/dev/null
}

compose_removes_all() {
  local left
  step 'the removal'
  compose down -v >"$SITE/down.log" 2>&1 && left=$(docker ps --all --quiet && docker volume ls --quiet --filter name=ciro_) || return
  [ -z "$left" ] || { say "these containers or volumes remain: $left"; return 1; }
}
