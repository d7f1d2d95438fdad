#!/usr/bin/env bash
# A real Apache Kafka on this machine: one node in KRaft mode, alone or as one of three, without Docker.
#
# See `scripts/kafka.sh help`. The jars are fetched once from Maven Central into the cache. All files of a broker are in
# its run directory. The script signals only processes that it started, which it identifies by pid and start time.
set -uo pipefail
. "$(dirname "$0")/lib.sh"

RUN=${CIRO_KAFKA_DIR:-$ROOT/run/kafka}
POM=$ROOT/scripts/kafka/pom.xml
VERSION=$(sed -n 's:.*<kafka.version>\(.*\)</kafka.version>.*:\1:p' "$POM")
HOME_DIR=$(cache_dir)/kafka-$VERSION
READY_SECS=120
STOP_SECS=30
MEMBER=1       # the broker's node.id
CONTROLLERS='' # the ports of all members' controllers; empty for a broker that is alone
JAVA_FLAGS=(-XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.awt.headless=true
  -Dlog4j2.configurationFile="$ROOT/scripts/kafka/log4j2.properties")

usage() {
  cat <<TEXT
scripts/kafka.sh — one Apache Kafka $VERSION on this machine

  scripts/kafka.sh start [--port N] [--sasl USER:PASSWORD [--tls]] [--for PID] [--member N --controllers A,B,C]
                                                  start the broker and print its address; existing data is kept
  scripts/kafka.sh stop                           stop the broker; its data is kept
  scripts/kafka.sh status [--json]                show its state, address and cluster id
  scripts/kafka.sh tool CLASS ARGUMENTS...        run one of Kafka's tools, e.g. TopicCommand --list
  scripts/kafka.sh fetch                          only install Java and Maven and download the jars

options
  --dir DIR     the run directory     now: $RUN
  --port N      the port on 127.0.0.1; by default a free port, which is kept for later starts
  --sasl U:P    add a listener with this user name and password (SASL_PLAINTEXT; PLAIN or SCRAM-SHA-512) on
                the port in DIR/sasl-port; only possible at the first start
  --tls         use TLS for that listener (SASL_SSL); its certificate is DIR/ca.pem
  --for PID     for tests: stop the broker and delete the run directory when process PID ends
  --member N --controllers A,B,C
                be broker N of three, whose controllers have these ports; topics get three replicas. Start all
                three at the same time, each with its own --dir

To start another cluster at the same address, use another --dir with the same --port.
TEXT
}

# ------------------------------------------------------------------ installing

need_java() {
  need_tools java:openjdk-17-jre-headless setsid:util-linux flock:util-linux awk:mawk
  local major
  major=$(java -version 2>&1 | sed -n 's/.*version "\([0-9]*\).*/\1/p' | head -n 1)
  [ "${major:-0}" -ge 17 ] || die "java is version ${major:-unknown}, Kafka $VERSION needs 17: apt-get install openjdk-17-jre-headless"
}

# Fetches the jars into a temporary directory and moves them when they are complete.
fetch() {
  need_java
  [ -d "$HOME_DIR/lib" ] && return 0
  mkdir -p "$(cache_dir)" || die "cannot write to $(cache_dir)"
  exec 8>"$HOME_DIR.lock"
  flock 8 # somebody else may be fetching
  [ -d "$HOME_DIR/lib" ] && { exec 8>&-; return 0; }
  need_tools mvn:maven
  step "fetching Apache Kafka $VERSION with Maven into $HOME_DIR (about 55 MB, once)"
  local part=$HOME_DIR.part
  rm -rf "$part"
  mkdir -p "$part"
  # A log file of its own: Maven must not write next to the POM.
  mvn -B -q -f "$POM" dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$part/lib" >"$part/maven.log" 2>&1 8>&- &
  watch_fetch $! "$part" || { tail_of_log "$part/maven.log" 30; die "Maven could not fetch Apache Kafka $VERSION, see above"; }
  compgen -G "$part/lib/kafka_*.jar" >/dev/null || die "Maven fetched no kafka jar: see $part/maven.log"
  mkdir -p "$HOME_DIR"
  mv "$part/lib" "$HOME_DIR/lib" || die "cannot write to $HOME_DIR"
  rm -rf "$part"
  exec 8>&-
  say "fetched $(find "$HOME_DIR/lib" -name '*.jar' | wc -l) jars"
}

# Reports every 15 s that the download continues, because a silent minute looks like a hang.
watch_fetch() {
  local began=$SECONDS ticks=0
  while kill -0 "$1" 2>/dev/null; do
    sleep 1
    ticks=$((ticks + 1))
    [ $((ticks % 15)) != 0 ] || say "still fetching after $((SECONDS - began)) s"
  done
  wait "$1"
}

# -------------------------------------------------------------------- the node

running() { pid_of "$RUN/pid" >/dev/null; }
bootstrap() { printf '127.0.0.1:%s' "$(cat "$RUN/port")"; }
cluster_id() { sed -n 's/^cluster.id=//p' "$RUN/data/meta.properties" 2>/dev/null; }

write_properties() { # PORT CONTROLLER_PORT SASL_PORT SASL_LOGIN TLS
  local listener='' protocol='' replicas=1 in_sync=1
  [ -z "$CONTROLLERS" ] || replicas=3 in_sync=2
  if [ -n "$3" ]; then
    listener=",SASL://127.0.0.1:$3"
    protocol=",SASL:SASL_PLAINTEXT"
    [ "$5" = no ] || protocol=",SASL:SASL_SSL"
  fi
  cat >"$RUN/server.properties" <<TEXT
process.roles=broker,controller
node.id=$MEMBER
$(quorum_properties "$2")
listeners=PLAINTEXT://127.0.0.1:$1$listener,CONTROLLER://127.0.0.1:$2
advertised.listeners=PLAINTEXT://127.0.0.1:$1$listener
inter.broker.listener.name=PLAINTEXT
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT$protocol
log.dirs=$RUN/data
auto.create.topics.enable=false
num.partitions=4
default.replication.factor=$replicas
min.insync.replicas=$in_sync
offsets.topic.replication.factor=$replicas
offsets.topic.num.partitions=4
transaction.state.log.replication.factor=$replicas
transaction.state.log.min.isr=$in_sync
transaction.state.log.num.partitions=4
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
num.network.threads=2
num.io.threads=4
num.recovery.threads.per.data.dir=1
log.cleaner.dedupe.buffer.size=4194304
log.index.size.max.bytes=1048576
TEXT
  [ -z "$3" ] || write_login "$4"
  [ "$5" = no ] || write_certificate
}

# The time limits are longer than Kafka's own, because three brokers share this machine's CPUs.
quorum_properties() { # CONTROLLER_PORT
  local first second third
  [ -n "$CONTROLLERS" ] || { say "controller.quorum.bootstrap.servers=127.0.0.1:$1"; return; }
  IFS=, read -r first second third <<<"$CONTROLLERS"
  say "controller.quorum.voters=1@127.0.0.1:$first,2@127.0.0.1:$second,3@127.0.0.1:$third"
  say controller.quorum.fetch.timeout.ms=6000
  say controller.quorum.election.timeout.ms=3000
}

write_login() { # USER:PASSWORD
  local user=${1%%:*} password=${1#*:} modules=org.apache.kafka.common.security
  chmod 600 "$RUN/server.properties"
  cat >>"$RUN/server.properties" <<TEXT
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512
listener.name.sasl.plain.sasl.jaas.config=$modules.plain.PlainLoginModule required user_$user="$password";
listener.name.sasl.scram-sha-512.sasl.jaas.config=$modules.scram.ScramLoginModule required;
TEXT
}

# Writes a self-signed certificate. Clients must be told to trust it.
write_certificate() {
  local store=$RUN/keys.p12 word=not-a-secret
  { keytool -genkeypair -alias broker -keyalg RSA -keysize 2048 -validity 3650 -dname CN=127.0.0.1 -ext san=ip:127.0.0.1 \
      -storetype PKCS12 -keystore "$store" -storepass "$word" &&
    keytool -exportcert -rfc -alias broker -keystore "$store" -storepass "$word" -file "$RUN/ca.pem"; } >>"$RUN/log" 2>&1 \
    || { tail_of_log "$RUN/log"; die "could not create a certificate"; }
  cat >>"$RUN/server.properties" <<TEXT
listener.name.sasl.ssl.keystore.type=PKCS12
listener.name.sasl.ssl.keystore.location=$store
listener.name.sasl.ssl.keystore.password=$word
listener.name.sasl.ssl.key.password=$word
TEXT
}

kafka_java() { # HEAP ARGUMENTS...
  local heap=$1
  shift
  java "-Xmx$heap" "${JAVA_FLAGS[@]}" -cp "$HOME_DIR/lib/*" "$@"
}

# The members of a cluster need the same id, so theirs follows from their ports.
new_cluster_id() {
  [ -n "$CONTROLLERS" ] || { kafka_java 128m kafka.tools.StorageTool random-uuid; return; }
  say "$(md5sum <<<"$CONTROLLERS" | cut -c 1-21)A"
}

prepare() { # PORT or nothing, LOGIN or nothing, TLS
  local port=$1 login=$2 tls=$3 controller id sasl=''
  local -a user=() alone=(--standalone)
  mkdir -p "$RUN" || die "cannot write to $RUN"
  if [ -e "$RUN/this-is-a-kafka" ]; then
    [ -z "$port" ] || [ "$port" = "$(cat "$RUN/port")" ] || die "the broker in $RUN uses port $(cat "$RUN/port"), not $port"
    return 0
  fi
  [ -z "$(ls -A "$RUN")" ] || die "$RUN exists and is not the directory of a broker: choose another one with --dir"
  if [ -z "$port" ]; then
    free_port port
  else
    PORTS_TAKEN+="$port "
    port_free "$port" || die "port $port is in use"
  fi
  if [ -z "$CONTROLLERS" ]; then
    free_port controller
  else
    controller=$(cut -d , -f "$MEMBER" <<<"$CONTROLLERS")
    alone=()
  fi
  if [ -n "$login" ]; then
    free_port sasl
    printf '%s\n' "$sasl" >"$RUN/sasl-port"
    user=(--add-scram "SCRAM-SHA-512=[name=${login%%:*},password=${login#*:}]")
  fi
  write_properties "$port" "$controller" "$sasl" "$login" "$tls"
  id=$(new_cluster_id 2>>"$RUN/log") && [ -n "$id" ] \
    || { tail_of_log "$RUN/log"; die "could not create a cluster id"; }
  kafka_java 128m kafka.tools.StorageTool format "${alone[@]}" "${user[@]}" -t "$id" -c "$RUN/server.properties" >>"$RUN/log" 2>&1 \
    || { tail_of_log "$RUN/log"; die "could not format $RUN/data"; }
  printf '%s\n' "$port" >"$RUN/port"
  : >"$RUN/this-is-a-kafka"
}

# The server logs this line when it accepts requests, after the controller has admitted it.
ready() {
  tail -c "+$(($1 + 1))" "$RUN/log" | grep -q 'Kafka Server started' \
    && (exec 3<>"/dev/tcp/127.0.0.1/$(cat "$RUN/port")") 2>/dev/null
}

start() {
  local port=$1 owner=$2 login=$3 tls=$4 from deadline
  if running; then
    bootstrap
    return 0
  fi
  fetch >&2
  prepare "$port" "$login" "$tls"
  from=$(stat -c %s "$RUN/log" 2>/dev/null || printf 0)
  step "starting Apache Kafka $VERSION at $(bootstrap) in $RUN" >&2
  setsid java -Xmx512m "${JAVA_FLAGS[@]}" -cp "$HOME_DIR/lib/*" kafka.Kafka "$RUN/server.properties" >>"$RUN/log" 2>&1 </dev/null 9>&- &
  remember_process $! "$RUN/pid"
  disown
  [ -z "$owner" ] || guard "$owner" "$RUN" "$STOP_SECS" this-is-a-kafka
  deadline=$((SECONDS + READY_SECS))
  until ready "$from"; do
    running || { tail_of_log "$RUN/log"; die "the broker ended during its start: see its log above"; }
    [ "$SECONDS" -lt "$deadline" ] || { tail_of_log "$RUN/log"; stop; die "the broker was not ready within $READY_SECS s"; }
    sleep 0.1
  done
  bootstrap
}

stop() { stop_process "$RUN/pid" "$STOP_SECS"; }

status() {
  local state=stopped pid
  pid=$(pid_of "$RUN/pid") && state=running
  if [ "$1" = yes ]; then
    printf '{"state":"%s","pid":%s,"bootstrap":%s,"cluster_id":%s,"version":"%s","run_dir":"%s"}\n' "$state" "${pid:-null}" \
      "$([ -r "$RUN/port" ] && printf '"%s"' "$(bootstrap)" || printf null)" \
      "$([ -n "$(cluster_id)" ] && printf '"%s"' "$(cluster_id)" || printf null)" "$VERSION" "$RUN"
  elif [ -r "$RUN/port" ]; then
    say "Apache Kafka $VERSION: $state, $(bootstrap), pid ${pid:--}, cluster $(cluster_id), in $RUN"
  else
    say "Apache Kafka $VERSION: stopped, there is none in $RUN"
  fi
}

# tool CLASS ARGUMENTS...: TopicCommand is org.apache.kafka.tools.TopicCommand.
tool() {
  local class=${1:-}
  [ -n "$class" ] || die "tool needs a class of Kafka's: scripts/kafka.sh tool TopicCommand --list"
  shift
  running || die "no broker is running in $RUN"
  case "$class" in *.*) ;; *) class=org.apache.kafka.tools.$class ;; esac
  kafka_java 128m "$class" --bootstrap-server "$(bootstrap)" "$@"
}

# Only one change to a broker at a time.
exclusive() {
  mkdir -p "$(dirname "$RUN")"
  exec 9>"$RUN.lock"
  flock -n 9 || die "another scripts/kafka.sh is using $RUN"
  "$@"
}

main() {
  local command=${1:-help} port='' owner='' login='' tls=no json=no
  [ $# -gt 0 ] && shift
  while [ $# -gt 0 ]; do
    case "$1" in
      --dir) RUN=$(realpath -m "${2:?--dir needs a directory}"); shift 2 ;;
      --port) port=${2:-}; [[ "$port" =~ ^[1-9][0-9]{0,4}$ ]] || die "--port needs a port"; shift 2 ;;
      --for) owner=${2:-}; [[ "$owner" =~ ^[1-9][0-9]*$ ]] || die "--for needs a pid"; shift 2 ;;
      --sasl) login=${2:-}; [[ "$login" =~ ^[a-z0-9_]+:[^\",]+$ ]] || die "--sasl needs a name and a password: USER:PASSWORD"; shift 2 ;;
      --member) MEMBER=${2:-}; [[ "$MEMBER" =~ ^[123]$ ]] || die "--member needs 1, 2 or 3"; shift 2 ;;
      --controllers) CONTROLLERS=${2:-}; [[ "$CONTROLLERS" =~ ^[0-9]+,[0-9]+,[0-9]+$ ]] || die "--controllers needs three ports: A,B,C"; shift 2 ;;
      --tls) tls=yes; shift ;;
      --json) json=yes; shift ;;
      *) break ;; # the tool's own
    esac
  done
  [ $# -eq 0 ] || [ "$command" = tool ] || die "unknown option '$1' of $command"
  [ "$tls" = no ] || [ -n "$login" ] || die "--tls needs --sasl, because it applies to that listener"
  [ -n "$VERSION" ] || die "$POM has no kafka.version"
  case "$command" in
    start) exclusive start "$port" "$owner" "$login" "$tls" && say ;;
    stop) exclusive stop && say "stopped. The data is kept in $RUN" ;;
    status) status "$json" ;;
    tool) tool "$@" ;;
    fetch) fetch ;;
    help | -h | --help) usage ;;
    *) usage >&2; die "unknown command: $command" ;;
  esac
}

main "$@"
