"""Prints how many `sha256sum` a second HyperQueue runs on all cores: `hyperqueue_rate.py JOBS`.

Its server keeps the tasks in memory, and its worker writes their outputs to files.
"""

import os
import sys
import tempfile
import time

from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

count = int(sys.argv[1])
with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    with LocalCluster(directory, WorkerConfig()) as cluster:
        client = cluster.client()
        job = Job()
        for _ in range(count):
            job.program(["sha256sum", "/dev/null"])
        begun = time.monotonic()
        client.wait_for_jobs([client.submit(job)])
        print(round(count / (time.monotonic() - begun)))
