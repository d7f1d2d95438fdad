alter table ciro.job_ends
    add column shares jsonb,
    add column used_ms bigint;

comment on column ciro.job_ends.price is 'Owed to workers, in the smallest unit of the token. Null if nothing is billed.';
comment on column ciro.job_ends.shares is 'The part of price for each worker id. Null if worker_id is owed all of it.';
comment on column ciro.job_ends.used_ms is 'The time that a metered job pays for.';

create or replace view ciro.jobs as
select ended_at, job_id, state, type, client, source, tags, priority, worker_id, attempts, price, exit_code, error_code,
       submitted_at, awarded_at, started_at, wait_ms, run_ms, input_bytes, output_bytes, output_sha256, error_text,
       input_uri, input, output, trusted, check_state, lot, check_of, shares, used_ms
from ciro.job_ends
where replaced_at is null;
