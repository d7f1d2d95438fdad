"""SSH into a job. This package has one byte pipe to the job's server, and OpenSSH on the client does the rest."""
