alter table ciro.job_ends
    add column trusted boolean,
    add column check_state text,
    add column lot bigint,
    add column check_of uuid;

comment on column ciro.job_ends.trusted is 'Whether worker_id was trusted. Null without a worker, and in older rows.';
comment on column ciro.job_ends.check_state is 'Of a checked job: passed, trusted, unchecked or no_result.';
comment on column ciro.job_ends.lot is 'The lot in which the result was delivered, or which this job checked.';
comment on column ciro.job_ends.check_of is 'The job whose result this job checked. Its price is a cost of checking.';

create or replace view ciro.jobs as
select ended_at, job_id, state, type, client, source, tags, priority, worker_id, attempts, price, exit_code, error_code,
       submitted_at, awarded_at, started_at, wait_ms, run_ms, input_bytes, output_bytes, output_sha256, error_text,
       input_uri, input, output, trusted, check_state, lot, check_of
from ciro.job_ends
where replaced_at is null;
