# Recording rules and alerts for Prometheus: name this file under `rule_files`.
#
# The label `job` stands for a cluster: give each cluster a `job_name` of its own. All nodes of a cluster report the same
# jobs, so rules take the highest value of the nodes, never their sum. `runbook_url` is a page of this repository.

groups:
  - name: ciro-records
    rules:
      - record: job_state:ciro_jobs:max
        expr: max by (job, state) (ciro_jobs)
      - record: job_alarm:ciro_kafka_alarm:max
        expr: max by (job, alarm) (ciro_kafka_alarm)
      - record: job_alarm:ciro_chain_alarm:max
        expr: max by (job, alarm) (ciro_chain_alarm)
      - record: job_alarm:ciro_history_alarm:max
        expr: max by (job, alarm) (ciro_history_alarm)
      - record: job_state:ciro_jobs_ended_total:increase15m
        expr: max by (job, state) (increase(ciro_jobs_ended_total[15m]))

  - name: ciro-cluster
    rules:
      - alert: CiroNoLeader
        expr: max by (job) (ciro_raft_is_leader) == 0 or absent(ciro_raft_is_leader)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The cluster has no leader
          description: No node says that it leads, so no job is accepted or assigned. Start the missing nodes, with their data.
          runbook_url: docs/operations/members.md#after-the-loss-of-a-majority

      - alert: CiroMemberDown
        expr: max by (job) (ciro_raft_voters_dead) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} voters are silent'
          description: At least one node does not hear them. Start or replace them before the next one fails.
          runbook_url: docs/operations/members.md#replace-a-dead-voter

      - alert: CiroMemberBehind
        expr: max by (job, member) (ciro_raft_member_behind_seconds) > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.member }} does not catch up
          description: The member answers, but has lacked log entries for {{ $value | humanizeDuration }}. Check its disk and network.
          runbook_url: docs/operations/members.md#a-node-that-does-not-catch-up

      - alert: CiroNodeCutOff
        expr: ciro_raft_staleness_seconds > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} hears no leader'
          description: The node has not heard from a leader for {{ $value | humanizeDuration }}, so what it shows is old. Check its network.
          runbook_url: docs/operations/monitoring.md#health

      - alert: CiroStatesDiffer
        expr: max by (job) (ciro_raft_states_differ) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Voters have different states
          description: No majority of the voters has the same state. Restart the nodes one by one.
          runbook_url: docs/operations/disks.md#nodes-with-different-states

      # A restart may cost an election, so restarts are subtracted.
      - alert: CiroElections
        expr: max by (job) (changes(ciro_raft_term[15m])) - sum by (job) (resets(ciro_uptime_seconds[15m])) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The leader changes often
          description: There were {{ $value }} elections within 15 minutes that no restart explains. Look at the disks, and at the network between the nodes.
          runbook_url: docs/operations/disks.md#slow-disks

  - name: ciro-nodes
    rules:
      - alert: CiroDiskSlow
        expr: ciro_storage_sync_seconds{quantile="0.99"} > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} is slow
          description: One in a hundred syncs takes {{ $value | humanizeDuration }} or more. If the node leads, hand leadership over.
          runbook_url: docs/operations/disks.md#slow-disks

      - alert: CiroDiskFull
        expr: ciro_storage_free_bytes < 1024 * 1024 * 1024 or predict_linear(ciro_storage_free_bytes[2h], 4 * 3600) < 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full
          description: Less than 1 GiB is free, or nothing will be in 4 hours. Make room before new jobs are refused.
          runbook_url: docs/operations/disks.md#full-disks

      - alert: CiroArchiveDamaged
        expr: ciro_archive_missing > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Finished jobs are damaged on {{ $labels.instance }}
          description: No member has sent an intact copy of {{ $value }} segments.
          runbook_url: docs/operations/disks.md#a-damaged-or-missing-segment

      - alert: CiroFilesInDanger
        expr: ciro_files_missing + ciro_files_lost + ciro_files_outputs_waiting + ciro_files_bucket_failing > 0 or ciro_files_below_majority + ciro_files_outputs_unstored + ciro_files_disk_failing > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Stored files need attention on {{ $labels.instance }}
          description: Copies are missing or lost, outputs wait for room, or the disk or the bucket fails. /health has the cause.
          runbook_url: docs/operations/stored-files.md#when-files-is-not-healthy

      - alert: CiroBackupFails
        expr: ciro_backup_failing == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Scheduled backups of {{ $labels.instance }} fail
          description: The component `backup` of `/health` has the error. Check the disk of `backup.directory`.
          runbook_url: docs/operations/backup.md#scheduled-backups

      - alert: CiroCertificateExpires
        expr: ciro_tls_expires_timestamp_seconds - time() < 21 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The certificate of {{ $labels.instance }} expires soon
          description: The certificate of the API expires in {{ $value | humanizeDuration }}. Replace its files; a restart is not needed.
          runbook_url: docs/guides/https.md#https-and-a-proxy-in-front

      - alert: CiroTokenExpires
        expr: min by (job) (ciro_token_expires_timestamp_seconds) - time() < 21 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A token of the cluster expires soon
          description: A token expires in {{ $value | humanizeDuration }}. The component `tokens` of `/health` names it. Renew or revoke it.
          runbook_url: docs/guides/access.md#renew-tokens

      - alert: CiroLogLost
        expr: increase(ciro_log_lines_lost_total[15m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} loses lines of its log'
          description: The reader of standard error is too slow or gone.
          runbook_url: docs/operations/monitoring.md#logs

  - name: ciro-jobs
    rules:
      - alert: CiroNobodyWorks
        expr: job_state:ciro_jobs:max{state="pending"} > 0 unless on (job) job_state:ciro_jobs:max{state=~"assigned|running"} > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Jobs wait, and no worker has one
          description: '{{ $value }} jobs wait. `ciro-coordinator job explain ID` says why one of them does. Start workers that fit.'
          runbook_url: docs/reference/worker.md#which-jobs-a-worker-bids-for

      - alert: CiroNoWorkerFits
        expr: max by (job) (ciro_job_unmatched_seconds) > 600
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: No worker can run a job that has waited for {{ $value | humanizeDuration }}
          description: '`ciro-coordinator job list --state pending` shows the jobs, `job explain ID` what the workers lack.'
          runbook_url: docs/operations/troubleshooting.md#a-job-stays-pending

      - alert: CiroJobsFail
        expr: sum by (job) (job_state:ciro_jobs_ended_total:increase15m{state="failed"} > 10) / sum by (job) (job_state:ciro_jobs_ended_total:increase15m) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of the jobs fail'
          description: '`ciro-coordinator job list --history --state failed` shows their errors, `job explain ID` the details.'
          runbook_url: docs/guides/history.md#old-jobs

      - alert: CiroBacklog
        expr: sum by (job) (job_state:ciro_jobs:max{state=~"pending|assigned|running"}) > 160000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} jobs are unfinished'
          description: At 200000 unfinished jobs, new ones are refused. Add workers.
          runbook_url: docs/reference/limits.md#jobs

      - alert: CiroCallbacksWait
        expr: max by (job) (ciro_callbacks_waiting) > 10000
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} callbacks wait'
          description: Their receivers do not accept them. The leader's log names the receivers.
          runbook_url: docs/reference/errors.md#callbacks

      - alert: CiroAlarm
        expr: job_alarm:ciro_kafka_alarm:max == 1
        for: 5m
        labels:
          severity: warning
          system: kafka
        annotations:
          summary: 'Kafka needs attention: {{ $labels.alarm }}'
          description: '`GET /kafka/status` says what is wrong and what to do.'
          runbook_url: docs/reference/alarms.md#kafka

      - alert: CiroAlarm
        expr: job_alarm:ciro_chain_alarm:max == 1
        for: 5m
        labels:
          severity: warning
          system: settlement
        annotations:
          summary: 'Settlement needs attention: {{ $labels.alarm }}'
          description: '`GET /blockchain/status` says what is wrong and what to do.'
          runbook_url: docs/reference/alarms.md#settlement

      - alert: CiroAlarm
        expr: job_alarm:ciro_history_alarm:max == 1
        for: 5m
        labels:
          severity: warning
          system: history
        annotations:
          summary: 'The history of jobs needs attention: {{ $labels.alarm }}'
          description: '`ciro-coordinator history status` on the leader says what is wrong and what to do.'
          runbook_url: docs/reference/alarms.md#history

      - alert: CiroHistoryLate
        expr: min by (job) (ciro_history_lag_seconds) > 300
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The history lacks the jobs of the last {{ $value | humanizeDuration }}'
          description: The nodes keep them meanwhile. `ciro-coordinator history status` on the leader names the cause.
          runbook_url: docs/reference/history.md#failures

      - alert: CiroHistoryLoses
        expr: min by (job) (ciro_history_backlog_bytes / (ciro_history_backlog_limit_bytes > 0)) > 0.8 or min by (job) (increase(ciro_history_lost_total[15m])) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The history loses jobs, or will soon
          description: The nodes cannot keep more jobs for the database. Bring it back, or raise history.backlog_mb.
          runbook_url: docs/reference/history.md#failures
