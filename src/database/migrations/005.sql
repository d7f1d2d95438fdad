alter table ciro.job_ends add column paid_by text;
alter table ciro.source add column skipped bigint;

comment on column ciro.job_ends.paid_by is 'The client whose balance has paid. Null for other jobs, and in older rows.';
comment on column ciro.source.skipped is 'Jobs that the nodes had removed before the history began. Null: not known.';

create or replace view ciro.jobs as
select ended_at, job_id, state, type, client, source, tags, priority, worker_id, attempts, price, exit_code, error_code,
       submitted_at, awarded_at, started_at, wait_ms, run_ms, input_bytes, output_bytes, output_sha256, error_text,
       input_uri, input, output, trusted, check_state, lot, check_of, shares, used_ms, paid_by
from ciro.job_ends
where replaced_at is null;
