comment on column ciro.job_ends.exit_code is 'Of the accepted result, or of the command of a failed job.';
comment on column ciro.hourly.kind is
    'What name is: type, client, worker, error, or failure (type, error and exit code). all: the name is empty.';
