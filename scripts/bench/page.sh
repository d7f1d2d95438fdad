# shellcheck shell=bash
# For bench.sh: turns the results in $OUT into the tables of the page.

# whole EXPRESSION: a figure of the whole run, for example `whole .date`.
whole() { jq -r "$1 // \"not measured\"" "$OUT/whole.json" 2>/dev/null || printf 'not measured'; }

# row LABEL BENCH TEXT: a row of the table, or "not measured".
row() {
  local text=$3
  [ -s "$OUT/$2.json" ] || text='not measured'
  printf '| %s | %s |\n' "$1" "$text"
}

table() {
  cat <<TEXT
Measured by \`scripts/bench.sh\` on $(whole .date) with a release build of version $(whole .version). Unless a row says
otherwise, 3 nodes, 3 workers and the clients share one machine.

* Machine: $(whole .machine)
* One check of an ed25519 signature takes $(value lone .setup.signature_check.p50_us) µs there, one \`fdatasync\` $(ms lone .setup.disk_fdatasync.p50_us) ms.
* Every acknowledged write is on the disks of a majority (\`fdatasync\`).
TEXT
  peers_table
  [ ! -s "$OUT/other.version" ] || other_table
  load_table
  life_table
  market_table
  sinks_table
  size_table
}

# head_of TITLE [SENTENCE]
head_of() { printf '\n## %s\n\n%s| measure | result |\n|---|---|\n' "$1" "${2:+$2$'\n\n'}"; }

percent() { printf '%s ± %s %%' "$(tenths "$1" .results.percent)" "$(tenths "$1" .results.standard_error)"; }

other_table() {
  head_of "Compared with version $(cut -d ' ' -f 2 "$OUT/other.version")" \
    "Under load, a cluster of each version has the machine for 50 ms at a time: mean and standard error of $OTHER_ROUNDS rounds."
  row 'jobs accepted' other_submit "$(percent other_submit)"
  row 'no-op jobs' other_noop "$(percent other_noop)"
  row 'jobs of `sha256sum`' other_command "$(percent other_command)"
  row 'time of a fail-over' other_failover "$(percent other_failover)"
}

load_table() {
  head_of 'Throughput and latency' 'Here and in the next table, each worker has 256 slots.'
  cat <<TEXT
| time until a job is accepted, while 256 clients submit without a pause | p50 $(ms submit .results.request_latency.p50_us) ms, p99 $(ms submit .results.request_latency.p99_us) ms |
| jobs accepted, in bulk requests of 500 | $(rate batch .results.jobs_per_sec)/s |
| one job submitted through a follower without other load, p50 | $(ms lone .results.request_latency.p50_us) ms |
| $(whole .jobs) no-op jobs with that many slots, from submission to result | $(rate e2e .results.jobs_per_sec)/s |
TEXT
  row "jobs accepted with tokens, relative to without: mean and standard error of $TOKENS_ROUNDS rounds" tokens "$(percent tokens)"
  cat <<TEXT
| linearizable reads, 64 clients | $(rate reads .results.reads_per_sec)/s (p50 $(ms reads .results.request_latency.p50_us) ms) |
TEXT
  row "p99 of linearizable reads, follower relative to leader" reads_sides "$(tenths reads_sides .results.p99_times) times ($(ms reads_sides .results.follower_latency.p99_us) ms, $(ms reads_sides .results.leader_latency.p99_us) ms)"
  row "stale reads, 3 nodes together, 64 clients" reads_stale "$(rate reads_stale .results.reads_per_sec)/s"
  cat <<TEXT
| elections during these loads | $(whole .elections) |
| requests refused or lost during these loads | $(whole .refused) |
TEXT
}

life_table() {
  head_of 'Fail-over, changes of the cluster, backup'
  cat <<TEXT
| SIGKILL of the leader to the first accepted write, $(whole .rounds) times | p50 $(ms failover .results.first_write_accepted_latency.p50_us) ms, max $(ms failover .results.first_write_accepted_latency.max_us) ms |
TEXT
  row "SIGKILL of the leader to the first accepted write under load, $LIFE_ROUNDS times" failover_load "p50 $(ms failover_load .results.first_write_accepted_latency.p50_us) ms, p99 $(ms failover_load .results.first_write_accepted_latency.p99_us) ms"
  cat <<TEXT
| running jobs restarted by the $(whole .rounds) fail-overs without load | $(value failover .results.running_jobs_restarted) of $(value failover .results.running_jobs) |
TEXT
  row "leadership transfer under load, pause in writes, $LIFE_ROUNDS times" handover "p50 $(ms handover .results.write_gap_latency.p50_us) ms, p99 $(ms handover .results.write_gap_latency.p99_us) ms (without a transfer p99 $(ms handover .results.usual_gap_latency.p99_us) ms)"
  row "rolling restart of all nodes under load: writes failed after retry" rolling "$(value rolling .results.writes_failed) of $(value rolling .results.writes)"
  row "longest pause in writes during the rolling restart" rolling "$(ms rolling .results.write_gap_latency.max_us) ms"
  row "3 → 5 → 3 members under load, $MEMBERS_TURNS times: writes failed after retry" members "$(value members .results.writes_failed) of $(value members .results.writes)"
  row "longest pause in writes during the changes of members" members "$(ms members .results.write_gap_latency.max_us) ms"
  row "writes during a backup, p99" backup "$(ms backup .results.write_during_backup_latency.p99_us) ms (without a backup $(ms backup .results.write_without_latency.p99_us) ms)"
  row "restore of 100 000 jobs on 3 nodes, until all have the same state" restore "$(tenths restore .results.restore_secs) s"
}

# The sample is too small for a p99: one slow round decides it.
honest_jobs() { printf 'p50 %s ms, p90 %s ms' "$(ms hostile ".results.$1_latency.p50_us")" "$(ms hostile ".results.$1_latency.p90_us")"; }

market_table() {
  head_of 'Scheduling'
  row "announcement to award, 100 workers, 200 jobs/s" market100 "p99 at most $(ms market100 .results.announce_to_award_latency.p99_us) ms"
  row "announcement to award, $CROWD simulated workers" market "p99 at most $(ms market .results.announce_to_award_latency.p99_us) ms"
  row "memory of the largest node with those workers" market "$(value market .results.largest_node_mib) MiB"
  row "\`explain\` with $WAITING waiting jobs and $CROWD workers" market "p50 $(ms market .results.explain_latency.p50_us) ms, p99 $(ms market .results.explain_latency.p99_us) ms"
  row "killed idle worker marked offline, 100 workers, $KILLS kills" notice "p99 $(ms notice .results.sigkill_to_offline_latency.p99_us) ms"
  row "killed idle worker marked offline, if the leader is killed with it" notice "p99 $(ms notice .results.sigkill_to_offline_with_the_leader_latency.p99_us) ms"
  row "running workers that were marked offline" notice "$(value notice .results.false_verdicts)"
  row "cost of the chosen assignments above the optimum, random rounds" clearing "$(tenths clearing .results.cost_over_optimum_percent) % (job by job: $(tenths clearing .results.job_by_job_over_optimum_percent) %)"
  row "assigning 512 jobs to 1 000 workers, 64 bids per job, p99" clearing "$(ms clearing .results.clear_512_jobs_1000_workers_64_bids_each_latency.p99_us) ms"
  row "submission to result with 20 dishonest among 100 workers" hostile "$(honest_jobs honest_jobs_among_liars) (without them $(honest_jobs honest_jobs))"
  row "nodes with the dishonest workers" hostile "$(value hostile .results.nodes_restarted) restarted, and their memory grew by $(value hostile .results.memory_growth_mib) MiB"
}

sinks_table() {
  head_of 'Kafka and Starknet'
  row "jobs read from one Apache Kafka, $KAFKA_JOBS jobs, no worker" kafka "$(rate kafka .results.intake_jobs_per_sec)/s"
  row "results written to Kafka with \`exactly_once\`" kafka "$(rate kafka .results.delivery_records_per_sec)/s"
  [ -s "$OUT/chain.json" ] || { row 'speed of settlement on one starknet-devnet' chain ''; return; }
  row "calls settled on one starknet-devnet, as steps of \`perform\`, $CHAIN_JOBS jobs" chain "$(rate chain .results.calls_per_sec)/s"
  row "jobs with at least one stage in each of those transactions" chain "$(tenths chain .results.jobs_per_transaction)"
  row "time that \`register_before_distribution\` adds, p50" chain "$(tenths chain .results.registration_adds_p50_ms) ms"
  row "jobs with \`settle_later\`, Starknet node limited to a tenth of a core" chain "$(rate chain .results.e2e_settle_later_chain_dozing_jobs_per_sec)/s (without settlement $(rate chain .results.e2e_chain_off_jobs_per_sec)/s)"
  row "jobs that are settled later, Starknet node without that limit" chain "$(rate chain .results.e2e_settle_later_jobs_per_sec)/s"
}

size_table() {
  head_of 'Size and correctness'
  cat <<TEXT
| memory of the largest node with $(whole .finished) finished jobs | $(whole .memory_mib) MiB |
TEXT
  row "memory of the largest node with 1 000 000 finished jobs" million "$(value million .results.largest_node_mib) MiB ($(value million .results.largest_node_after_restart_mib) MiB after a restart)"
  row "its restart, until it answers for the oldest job" million "$(tenths million .results.slowest_restart_secs) s"
  row "longest pause in applying the log because of a snapshot" million "$(rate million .results.longest_pause_by_a_checkpoint_us) µs"
  # Not part of a whole run, because it takes long.
  if [ -s "$OUT/soak.json" ]; then
    row "growth from the second to the last fifth of $(value soak .results.jobs) jobs, without the keys of removed jobs: memory" soak "$(tenths soak .results.memory_growth_percent) % (at most $(value soak .results.memory_mib) MiB)"
    row "growth of the disk in that time" soak "$(tenths soak .results.disk_growth_percent) % (at most $(value soak .results.disk_mib) MiB)"
  fi
  row "lost jobs, results accepted twice, and other violations in checked histories and simulations" proof "$(proof_told)"
}

write_page() {
  table >"$OUT/table.md"
  cat "$OUT/table.md"
  [ "$WRITE" = yes ] || return 0
  awk -v table="$OUT/table.md" '
    /<!-- bench:begin -->/ { print; while ((getline line < table) > 0) print line; skip = 1 }
    /<!-- bench:end -->/ { skip = 0 }
    !skip' "$ROOT/$PAGE" >"$OUT/page.md" || die "could not rewrite $PAGE"
  grep -q 'bench:end' "$OUT/page.md" || die "$PAGE has no bench markers"
  cp "$OUT/page.md" "$ROOT/$PAGE"
  say "updated $PAGE"
}

factor() { value "$1" ".results.$2 | round / 100 | tostring"; }
relative() {
  printf '%s ± %s times its %s/s' "$(factor "$1" percent)" "$(factor "$1" 'standard_error | ceil')" "$(rate "$1" .results.second_mean)"
}
cpu_per_job() { printf '%s µs (%s µs of the whole machine)' "$(value "$1" .results.nodes_cpu_us_per_job)" "$(value "$1" .results.machine_cpu_us_per_job)"; }
counts_per_job() { value "$1" '.results | "\(.entries_per_job) log entries, \(.rounds_per_job) auction rounds, \(.syncs_per_job) disk syncs"'; }
share() { value idle ".results.$1_percent_of_a_core * 100 | round / 100 | tostring"; }
end_to_end() { printf 'p50 %s ms, p99 %s ms' "$(ms "$1" .results.submit_to_finish_latency.p50_us)" "$(ms "$1" .results.submit_to_finish_latency.p99_us)"; }

# curve PREFIX SIZE...: the nodes' CPU time for a job at each size.
curve() {
  local size prefix=$1 text=''
  shift
  for size in "$@"; do text+="${text:+, }$(value "${prefix}_$size" .results.nodes_cpu_us_per_job) µs with $size"; done
  printf '%s' "$text"
}

peers_table() {
  head_of 'With default settings, compared with other systems' \
    "Like the nodes, etcd and NATS have three replicas and sync every write. All run in turns: mean and standard error of $PEER_ROUNDS rounds."
  row 'jobs accepted, one for each request, 256 clients' etcd "$(rate etcd .results.first_mean)/s"
  row "relative to puts of etcd ${ETCD_VERSION#v}" etcd "$(relative etcd)"
  row 'no-op jobs, from submission to result' nats "$(rate nats .results.first_mean)/s"
  row "relative to a work queue on NATS JetStream ${NATS_VERSION#v}" nats "$(relative nats)"
  row 'jobs of `sha256sum`, from submission to result' hyperqueue "$(rate hyperqueue .results.first_mean)/s"
  row "relative to HyperQueue $HYPERQUEUE_VERSION, which replicates nothing" hyperqueue "$(relative hyperqueue)"
  row 'relative to `xargs -P`, in rounds of their own' xargs "$(relative xargs)"
  row 'CPU time of the nodes for a submit' beside_etcd "$(cpu_per_job beside_etcd)"
  row 'CPU time of the nodes for a no-op job' beside_nats "$(cpu_per_job beside_nats)"
  row 'work of all nodes for a no-op job' beside_nats "$(counts_per_job beside_nats)"
  row 'work of all nodes for a job of `sha256sum`' beside_xargs "$(counts_per_job beside_xargs)"
  row 'a lone no-op job, from its submission to its end' lone_job "$(end_to_end lone_job)"
  row 'lone no-op jobs from 4 clients, while jobs of 10 s hold a third of the slots' mix "$(end_to_end mix)"
  row 'slots busy with jobs of 20 ms' short "$(value short .results.slots_busy_percent) %"
  row 'slots busy with jobs of 1 s, on a worker at 300 ms' far "$(value far .results.percent) %"
  row 'part of a core that is used without load' idle "leader $(share leader) %, follower $(share follower) %, worker $(share worker) %"
  row "nodes' CPU time for a job at full speed, by the number of jobs submitted at once" "queue_$WAITING" "$(curve queue 20000 60000 "$WAITING")"
}
