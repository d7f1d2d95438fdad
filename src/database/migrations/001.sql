create table ciro.job_ends (
    ended_at timestamptz not null,
    job_id uuid not null,
    log_index bigint not null,
    state text not null,
    type text not null,
    client text,
    owner text,
    source text not null,
    tags text[],
    priority smallint not null,
    worker_id text,
    attempts integer not null,
    price numeric,
    exit_code integer,
    error_code text,
    submitted_at timestamptz not null,
    awarded_at timestamptz,
    started_at timestamptz,
    wait_ms bigint,
    run_ms bigint,
    input_bytes bigint not null,
    output_bytes bigint,
    output_sha256 text,
    steps jsonb,
    error_text text,
    input_uri text,
    input bytea,
    output bytea,
    record bytea not null,
    replaced_at timestamptz,
    primary key (ended_at, job_id)
) partition by range (ended_at);

create index on ciro.job_ends (job_id);
create index on ciro.job_ends (worker_id, ended_at) where worker_id is not null;
create index on ciro.job_ends (client, ended_at) where client is not null;
create index on ciro.job_ends (owner, ended_at) where owner is not null;
create index on ciro.job_ends (state, ended_at) where state <> 'completed';

comment on table ciro.job_ends is 'One row each time a job ends. One partition for each day in UTC.';
comment on column ciro.job_ends.ended_at is 'By the clock of the cluster, in milliseconds.';
comment on column ciro.job_ends.job_id is 'The id in the API, and that of the job''s trace.';
comment on column ciro.job_ends.log_index is 'The Raft log entry that ended the job.';
comment on column ciro.job_ends.state is 'completed, failed or cancelled.';
comment on column ciro.job_ends.type is 'The job type.';
comment on column ciro.job_ends.client is 'client_address, or else the client of the token that submitted the job.';
comment on column ciro.job_ends.owner is 'Digest of the client of the token that submitted the job.';
comment on column ciro.job_ends.source is 'api, kafka or chain.';
comment on column ciro.job_ends.tags is 'Null: none.';
comment on column ciro.job_ends.priority is 'From 1 (lowest) to 10.';
comment on column ciro.job_ends.worker_id is 'The worker whose result counts, or else the last one.';
comment on column ciro.job_ends.attempts is 'Number of the last attempt; 0: the job was never awarded.';
comment on column ciro.job_ends.price is 'Owed to workers, in the smallest unit of the token. Only for completed jobs.';
comment on column ciro.job_ends.exit_code is 'Of the accepted result.';
comment on column ciro.job_ends.error_code is 'Why the job failed or was cancelled.';
comment on column ciro.job_ends.submitted_at is 'When the cluster accepted the job.';
comment on column ciro.job_ends.awarded_at is 'When worker_id got the job.';
comment on column ciro.job_ends.started_at is 'When the start of that attempt was logged. May be null for quick jobs.';
comment on column ciro.job_ends.wait_ms is 'From the submission, or the last retry by command, to the next award.';
comment on column ciro.job_ends.run_ms is 'From awarded_at to the end of that attempt.';
comment on column ciro.job_ends.input_bytes is 'Size of the input.';
comment on column ciro.job_ends.output_bytes is 'Size of the output.';
comment on column ciro.job_ends.output_sha256 is 'Digest of the output, as its worker signed it.';
comment on column ciro.job_ends.steps is 'Null if the times of this row tell all steps. Read the view steps.';
comment on column ciro.job_ends.error_text is 'Only if history.include names it.';
comment on column ciro.job_ends.input_uri is 'Only if history.include names it.';
comment on column ciro.job_ends.input is 'Start of the inline input of a failed job, if history.include names it.';
comment on column ciro.job_ends.output is 'Start of an inline output, if history.include names it.';
comment on column ciro.job_ends.record is 'The job in the format of the nodes, for their API. Has no URL and no text.';
comment on column ciro.job_ends.replaced_at is 'When the job ended again. Null: this is its last end.';

create table ciro.hourly (
    kind text not null,
    hour timestamptz not null,
    name text not null,
    completed bigint not null,
    failed bigint not null,
    cancelled bigint not null,
    awarded bigint not null,
    wait_ms numeric not null,
    run_ms numeric not null,
    run_ms_max bigint not null,
    price numeric not null,
    primary key (kind, hour, name)
);

comment on table ciro.hourly is 'Last ends of jobs, counted by the hour.';
comment on column ciro.hourly.kind is 'What name is: type, client, worker or error. all: the name is empty.';
comment on column ciro.hourly.hour is 'Start of the hour, in UTC.';
comment on column ciro.hourly.name is 'Empty for jobs without a client, worker or error.';
comment on column ciro.hourly.completed is 'Number of jobs.';
comment on column ciro.hourly.failed is 'Number of jobs.';
comment on column ciro.hourly.cancelled is 'Number of jobs.';
comment on column ciro.hourly.awarded is 'Number of jobs that a worker got. Divide wait_ms and run_ms by it.';
comment on column ciro.hourly.wait_ms is 'Sum.';
comment on column ciro.hourly.run_ms is 'Sum.';
comment on column ciro.hourly.run_ms_max is 'The longest run.';
comment on column ciro.hourly.price is 'Sum.';

create table ciro.stale_hours (hour timestamptz primary key, changed_at timestamptz not null);

comment on table ciro.stale_hours is 'Hours that must be counted again.';
comment on column ciro.stale_hours.hour is 'Start of the hour, in UTC.';
comment on column ciro.stale_hours.changed_at is 'When its rows last changed.';

create table ciro.source (
    single boolean primary key default true check (single),
    network text not null,
    origin text not null,
    life text not null,
    former text[] not null default '{}',
    taken_over_at timestamptz not null default 'epoch',
    batch bigint not null default 0,
    through timestamptz not null default 'epoch',
    passed bigint not null,
    kept_from timestamptz not null default 'epoch',
    node text,
    written_at timestamptz
);

comment on table ciro.source is 'The cluster that writes here, and how far it has come. One row.';
comment on column ciro.source.single is 'Keeps the table to one row.';
comment on column ciro.source.network is 'network.name of the cluster.';
comment on column ciro.source.origin is 'Identifies the cluster and all that are restored or recovered from it.';
comment on column ciro.source.life is 'Identifies the one of these that writes.';
comment on column ciro.source.former is 'Lives that were replaced. They write nothing.';
comment on column ciro.source.taken_over_at is 'When this life replaced the last of them.';
comment on column ciro.source.batch is 'Changes with every write. A write that expects another number has no effect.';
comment on column ciro.source.through is 'Every job that ended before this time is here, apart from gaps.';
comment on column ciro.source.passed is 'Number of finished jobs of the cluster that need not be written any more.';
comment on column ciro.source.kept_from is 'Earlier days were removed, and are not written again.';
comment on column ciro.source.node is 'The node that wrote last.';
comment on column ciro.source.written_at is 'When it did.';

create table ciro.gaps (
    first timestamptz not null,
    last timestamptz not null,
    jobs bigint not null,
    noticed_at timestamptz not null default now()
);

comment on table ciro.gaps is 'Jobs that the nodes removed before they were written here.';
comment on column ciro.gaps.first is 'They ended at or after this time.';
comment on column ciro.gaps.last is 'They ended at or before this time.';
comment on column ciro.gaps.jobs is 'Their number.';
comment on column ciro.gaps.noticed_at is 'When this row was written.';

create view ciro.jobs as
select ended_at, job_id, state, type, client, source, tags, priority, worker_id, attempts, price, exit_code, error_code,
       submitted_at, awarded_at, started_at, wait_ms, run_ms, input_bytes, output_bytes, output_sha256, error_text,
       input_uri, input, output
from ciro.job_ends
where replaced_at is null;

comment on view ciro.jobs is 'The last end of each job. The columns are those of job_ends.';

create view ciro.steps as
select job.job_id, job.ended_at, step.*
from ciro.job_ends job, lateral (
    select timestamptz 'epoch' + at_ms * interval '1 millisecond' as at, cause, attempt, worker_id
    from jsonb_to_recordset(job.steps) as listed (at_ms bigint, cause text, attempt integer, worker_id text)
    union all
    select *
    from (values (job.submitted_at, 'submitted', 0, null),
                 (job.awarded_at, 'awarded', job.attempts, job.worker_id),
                 (job.started_at, 'started', job.attempts, job.worker_id),
                 (job.ended_at, job.state, job.attempts, job.worker_id)) as usual (at, cause, attempt, worker_id)
    where job.steps is null and usual.at is not null
) step
where job.replaced_at is null;

comment on view ciro.steps is 'One row for each change of a job''s state, as in GET /jobs/{id}/events.';

create view ciro.daily as
select kind, (hour at time zone 'UTC')::date as day, name, sum(completed) as completed, sum(failed) as failed,
       sum(cancelled) as cancelled, sum(awarded) as awarded, sum(wait_ms) as wait_ms, sum(run_ms) as run_ms,
       max(run_ms_max) as run_ms_max, sum(price) as price
from ciro.hourly
group by 1, 2, 3;

comment on view ciro.daily is 'hourly by the day in UTC, whatever the time zone of the connection is.';

create view ciro.complete_until as
select through as jobs, least(through, (select min(hour) from ciro.stale_hours)) as counts from ciro.source;

comment on view ciro.complete_until is 'Until when the rows of jobs, and their counts, are complete.';
