alter table ciro.job_ends add column submitted_by text;
alter table ciro.hourly add column from_balances numeric;

comment on column ciro.job_ends.submitted_by is 'The client of the token that submitted the job. Null without one, and in older rows.';
comment on column ciro.hourly.from_balances is 'The part of price that balances have paid. Null in older rows.';

create or replace view ciro.jobs as
select ended_at, job_id, state, type, client, source, tags, priority, worker_id, attempts, price, exit_code, error_code,
       submitted_at, awarded_at, started_at, wait_ms, run_ms, input_bytes, output_bytes, output_sha256, error_text,
       input_uri, input, output, trusted, check_state, lot, check_of, shares, used_ms, paid_by, submitted_by
from ciro.job_ends
where replaced_at is null;

create or replace view ciro.daily as
select kind, (hour at time zone 'UTC')::date as day, name, sum(completed) as completed, sum(failed) as failed,
       sum(cancelled) as cancelled, sum(awarded) as awarded, sum(wait_ms) as wait_ms, sum(run_ms) as run_ms,
       max(run_ms_max) as run_ms_max, sum(price) as price,
       case when every(from_balances is not null) then sum(from_balances) end as from_balances
from ciro.hourly
group by 1, 2, 3;
