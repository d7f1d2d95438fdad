# Tests of ciro.yml: promtool test rules deploy/prometheus/ciro.test.yml
rule_files: [ciro.yml]
evaluation_interval: 1m

tests:
  - name: a rolling restart fires no alert
    interval: 1m
    input_series:
      - {series: 'ciro_raft_is_leader{job="ciro", instance="a"}', values: '1x9 stale 0x30'}
      - {series: 'ciro_raft_is_leader{job="ciro", instance="b"}', values: '0x9 1 1 stale 0 1x26'}
      - {series: 'ciro_raft_is_leader{job="ciro", instance="c"}', values: '0x11 1 1 stale 0x25'}
      - {series: 'ciro_raft_term{job="ciro", instance="a"}', values: '1x9 stale 2 3 3 5x26'}
      - {series: 'ciro_uptime_seconds{job="ciro", instance="a"}', values: '9000+60x9 stale 0+60x29'}
      - {series: 'ciro_uptime_seconds{job="ciro", instance="b"}', values: '9000+60x11 stale 0+60x27'}
      - {series: 'ciro_uptime_seconds{job="ciro", instance="c"}', values: '9000+60x13 stale 0+60x25'}
      - {series: 'ciro_raft_voters_dead{job="ciro", instance="b"}', values: '0x9 1 0 1 0 1 0x25'}
      - {series: 'ciro_history_lost_total{job="ciro", instance="a"}', values: '7x9 stale 7x29'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[40m])', eval_time: 39m, exp_samples: []}

  - name: a cluster without a leader fires one
    interval: 1m
    input_series:
      - {series: 'ciro_raft_is_leader{job="ciro", instance="a"}', values: '1 0x5'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="CiroNoLeader"}', value: 1}]

  - name: a token that ends in 20 days fires one alert for its cluster
    interval: 1m
    input_series:
      - {series: 'ciro_raft_is_leader{job="soon"}', values: '1x70'}
      - {series: 'ciro_token_expires_timestamp_seconds{job="soon", instance="a"}', values: '1728000x70'}
      - {series: 'ciro_token_expires_timestamp_seconds{job="soon", instance="b"}', values: '1728000x70'}
      - {series: 'ciro_token_expires_timestamp_seconds{job="later", instance="c"}', values: '1900800x70'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples: [{labels: '{alertname="CiroTokenExpires", job="soon"}', value: 1}]

  - name: three nodes do not triple the failed jobs
    interval: 1m
    input_series:
      - {series: 'ciro_raft_is_leader{job="few"}', values: '1x30'}
      - {series: 'ciro_jobs_ended_total{job="few", instance="a", state="failed"}', values: '0+0.5x30'}
      - {series: 'ciro_jobs_ended_total{job="few", instance="b", state="failed"}', values: '0+0.5x30'}
      - {series: 'ciro_jobs_ended_total{job="few", instance="c", state="failed"}', values: '0+0.5x30'}
      - {series: 'ciro_jobs_ended_total{job="rare", instance="d", state="failed"}', values: '0+5x30'}
      - {series: 'ciro_jobs_ended_total{job="rare", instance="d", state="completed"}', values: '0+100x30'}
      - {series: 'ciro_jobs_ended_total{job="often", instance="e", state="failed"}', values: '0+5x30'}
      - {series: 'ciro_jobs_ended_total{job="often", instance="e", state="completed"}', values: '0+20x30'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="CiroJobsFail", job="often"}', value: 1}]

  - name: a database that stays away is late, and then loses jobs
    interval: 1m
    input_series:
      - {series: 'ciro_raft_is_leader{job="ciro"}', values: '1x60'}
      - {series: 'ciro_history_alarm{job="ciro", alarm="down"}', values: '1x60'}
      - {series: 'ciro_history_lag_seconds{job="ciro"}', values: '0+60x60'}
      - {series: 'ciro_history_backlog_bytes{job="ciro"}', values: '0+2x60'}
      - {series: 'ciro_history_backlog_limit_bytes{job="ciro"}', values: '100x60'}
      - {series: 'ciro_history_lost_total{job="ciro"}', values: '0x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="CiroAlarm"}', value: 1}, {labels: '{alertname="CiroHistoryLate"}', value: 1}]
      - expr: count(ALERTS{alertstate="firing", alertname="CiroHistoryLoses"})
        eval_time: 50m
        exp_samples: [{labels: '{}', value: 1}]

  - name: a job that nobody can run fires one alert while another job runs
    interval: 1m
    input_series:
      - {series: 'ciro_raft_is_leader{job="ciro"}', values: '1x20'}
      - {series: 'ciro_jobs{job="ciro", state="pending"}', values: '1x20'}
      - {series: 'ciro_jobs{job="ciro", state="running"}', values: '1x20'}
      - {series: 'ciro_job_unmatched_seconds{job="ciro", instance="a"}', values: '0+60x20'}
      - {series: 'ciro_job_unmatched_seconds{job="ciro", instance="b"}', values: '0+60x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="CiroNoWorkerFits"}', value: 1}]
