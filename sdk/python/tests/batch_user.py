"""Takes the steps of a week with the real command line, and compares each with the model."""

import contextlib
import http.client
import json
import re
import shutil
import subprocess
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from batch_model import ENDED, PRICE, Batch, Model, Origin, Refusal
from batch_steps import TAGS, Cancel, Pause
from conftest import until
from proxy import Proxy

# The job type fails for the lines of the file $FAILING. For a sum it also writes the parents' names and outputs.
STAMP = """
    if [ -d "$1/all" ]; then set -- "$0" "$1/all.names" "$1"/all/*; else set -- "$0"; fi
    ! grep -qxFf "$FAILING" "$@" && echo "$MODE ${CIRO_JOB_NAME##*/}" && cat "$@"
"""
SETTINGS = {
    "CIRO_WORKER__JOBS__STAMP__COMMAND": json.dumps(["sh", "-c", STAMP, "{input}", "{files}"]),
    "CIRO_WORKER__JOBS__STAMP__CLIENT_ENV": '{ MODE = "", FAILING = "" }',
    "CIRO_WORKER__PRICE__DEFAULT": str(PRICE),
}
REMOVED, FORMER, EQUAL_NAMES = "may have been removed", "former members", "several jobs"


def error_of(done):
    return done.stderr.partition("error: ")[2]


def is_refusal(done):
    return done.returncode == 4 and "--update" in error_of(done)


class Trap:
    """For a proxy: passes requests until the n-th one that is no GET, and counts those that await an answer."""

    def __init__(self, writes):
        self.writes, self.unanswered = writes, 0
        self.lock, self.released = threading.Lock(), threading.Event()

    def up(self, data):
        with self.lock:
            if not re.match(rb"(GET|HEAD|POST|PUT|PATCH|DELETE) /", data):
                return data
            self.writes -= not data.startswith(b"GET")
            if self.writes > 0:
                self.unanswered += 1
                return data
        self.released.wait()
        return None

    def down(self, data):
        with self.lock:
            self.unanswered -= bool(re.match(rb"HTTP/1.1 [2-5]", data))
        return data


class User:
    def __init__(self, devnet, directory):
        self.devnet, self.directory, self.url = devnet, directory, devnet.urls()[0]
        self.model = Model()
        self.tags = {tag: f"{directory.name}-{tag}" for tag in TAGS}
        self.saved = {tag: {} for tag in TAGS}  # This has the job of each file in a tag's output directory.
        self.diary, self.counts, self.last = [], Counter(), None
        directory.mkdir()

    def take(self, step):
        self.diary.append(str(step))
        self.observe()
        if isinstance(step, Pause):
            ended = [job for job in self.model.batches[step.tag].kept() if job.state in ENDED]
            until(lambda: not ended or ended[0].id not in self.list_jobs())
        elif isinstance(step, Cancel):
            self.model.cancel(step.tag)
            self.last = self.call("job", "cancel", "--tag", self.tags[step.tag])
            assert self.last.returncode == 0, "cancelling has failed"
        else:
            self.submit(step)
        until(self.is_at_rest)
        for tag in TAGS:
            self.check(tag)

    def is_at_rest(self):
        self.observe()
        return self.model.is_at_rest()

    def leave(self):
        for tag in self.tags.values():
            self.call("job", "cancel", "--tag", tag)

    def call(self, *arguments):
        command = self.devnet.command("--node", self.url, *arguments)
        return subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=120)

    def list_jobs(self):
        """Lists children before parents, so that the cause of a child's state is seen with it."""
        jobs = {}
        with contextlib.closing(http.client.HTTPConnection(self.url.removeprefix("http://"), timeout=60)) as node:
            for tag in ["sum", "second", "other", "first"]:
                node.request("GET", f"/jobs?tag={self.tags[tag]}&state=all&limit=1000&consistency=linearizable")
                jobs |= {job["id"]: job for job in json.load(node.getresponse())["jobs"]}
        return jobs

    def observe(self):
        kept, listed = self.model.states(), self.list_jobs()
        self.model.observe(listed)
        if removed := [job for job in kept if not job.is_kept]:
            self.diary.append(f"    retention has removed {removed}")
        return listed

    def list_members(self, tag):
        listed = self.call("--json", "job", "list", "--tag", self.tags[tag], "--state", "all", "--all")
        return {job["id"]: job.get("name") for job in json.loads(listed.stdout)["jobs"] if not job.get("replaced")}

    def prepare(self, step):
        """Writes the files of a submission, and returns its arguments."""
        shutil.rmtree(self.directory / "in", ignore_errors=True)
        for path, text in step.files.items():
            (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / path).write_text(f"{text}\n")
        (self.directory / "failing").write_text(step.failing)
        if step.is_sum:
            inputs = ["--payload", "sum\n", "--outputs-of", f"all={self.tags[step.source]}"]
        elif step.source:
            inputs = ["--input-of", self.tags[step.source]]
        else:
            inputs = step.paths() or ["--payload", "note\n"]
        options = [f"--type={step.type}", f"--env=MODE={step.mode}", f"--env=FAILING={self.directory}/failing"]
        options += [*step.terms.split(), *step.retries.split(), *["--deadline=1h"] * step.has_deadline]
        options += [*(f"--tag={self.tags[tag]}" for tag in step.tags), *["--update"] * step.is_update]
        return ["job", "submit", *inputs, *options]

    def run_interrupted(self, arguments, signal, writes):
        """Returns the process, and whether it got the signal. No request of it is on its way afterwards."""
        trap = Trap(writes)
        with Proxy(self.url, trap.up, trap.down) as proxy:
            command = self.devnet.command("--node", proxy.url, *arguments)
            pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
            with subprocess.Popen(command, cwd=self.directory, text=True, **pipes) as process:
                until(lambda: process.poll() is not None or (trap.writes <= 0 and not trap.unanswered))
                process.send_signal(signal)
                said = process.communicate(timeout=120)[1]
            trap.released.set()
        return subprocess.CompletedProcess(command, process.returncode, "", said), trap.writes <= 0

    def run_submission(self, step):
        arguments = self.prepare(step)
        if step.interruption:
            return self.run_interrupted(arguments, *step.interruption)
        with ThreadPoolExecutor() as pool:
            runs = list(pool.map(lambda _: self.call(*arguments), range(1 + step.is_twice)))
        return max(runs, key=lambda done: done.returncode), False

    def submit(self, step):
        origin = Origin(self.model.batches[step.source]) if step.source else None
        before, inputs = self.model.states(), self.model.inputs(step)
        self.last, is_interrupted = self.run_submission(step)
        members = self.list_members(step.tags[0])
        listed = self.observe()
        count = len(listed.keys() - self.model.jobs.keys())
        self.diary.append(f"    exit code {self.last.returncode}, new jobs: {count}")
        if origin and origin.may_have_missed_a_parent(is_refused=self.last.returncode != 0):
            self.begin_later_stages_again()
        elif origin and not is_interrupted and not self.has_read(self.last, origin):
            assert not count, "a command that is refused has submitted jobs"
        else:
            assert is_interrupted or self.last.returncode == 0, "the submission has failed"
            assert not (count and origin and origin.refusal == Refusal.MUST), "jobs are drawn from an unsound batch"
            new = self.model.admit(step, inputs, listed)
            if step.is_update:
                self.model.check_economy(step, inputs, before, new)
                chosen = self.model.match(step, inputs, before, members)
                self.record_update(step, chosen, origin, before, new, is_interrupted)
            else:
                assert Counter(job.input for job in new) == Counter(inputs), f"the new jobs are {new}"
                self.model.batches[step.tags[0]].note(origin, new)

    def record_update(self, step, members, origin, before, new, is_interrupted):
        if is_interrupted:
            self.counts["interruptions"] += 1
            self.model.interrupt(step, members, origin, new)
            return
        assert members, f"the inputs do not each have a job that fits: {self.list_members(step.tags[0])}"
        plan = f"{len(new)} of {len(members)} input"
        assert step.is_twice or re.search(rf"\b{plan}s? will run", self.last.stderr), f"the plan is not {plan}s"
        self.model.check_choice(step, members, before)
        self.counts["jobs used again"] += len(members.keys() & before.keys())
        self.counts["former members back"] += len(members.keys() - self.model.batches[step.tags[0]].members.keys())
        self.model.choose(step, members, origin, "due")

    def begin_later_stages_again(self):
        """Retention has removed a parent while a command listed them, so the model cannot know which it has taken."""
        self.diary.append("    the later stages begin again with new tags")
        self.counts["new beginnings"] += 1
        for tag in ["sum", "second", "report"]:
            self.call("job", "cancel", "--tag", self.tags[tag])
            self.tags[tag] += "x"
            self.model.batches[tag], self.saved[tag] = Batch(), {}
        self.model.jobs = {id: job for id, job in self.model.jobs.items() if not job.step.source}

    def check(self, tag):
        """Reads a tag in every way. If retention removes one of its jobs meanwhile, it is read again."""
        if not self.model.batches[tag].members:
            return
        name = self.tags[tag]
        states = None
        while states != (states := {job: job.state for job in self.model.tagged(tag)}):
            members = self.list_members(tag)
            waited = self.call("job", "wait", "--tag", name, "--wait-timeout", "0")
            fetched = self.call("job", "result", "--tag", name, "--output-dir", name, "--overwrite")
            cost = self.call("--json", "job", "cost", "--tag", name)
            self.observe()
        batch = self.model.batches[tag]
        assert members.keys() == {job.id for job in batch.kept()}, f"{tag} has {members}, not {batch.kept()}"
        self.last = cost
        assert not states or json.loads(cost.stdout)["owed"] == str(self.model.bill(tag)), "the bill is wrong"
        if self.has_read(waited, Origin(batch)):
            ends = {job.state for job in batch.kept()}
            assert waited.returncode == (6 if ends - ENDED else 0 if ends == {"completed"} else 5), f"{batch.kept()}"
        if self.has_read(fetched, Origin(batch)):
            self.check_files(tag, fetched)

    def has_read(self, done, read):
        """Tells whether a command has read a batch, after checking that it was right to read or to refuse."""
        self.last = done
        if is_refusal(done):
            assert read.refusal != Refusal.NEVER, "the command is refused without a cause"
            self.counts["refusals"] += 1
            return False
        if not read.members and not read.updates and "no job has" in error_of(done):
            return False
        assert read.refusal != Refusal.MUST, f"the batch is incomplete or outdated, and is read: {read.source.members}"
        if len(read.members) < len(read.source.members):
            assert REMOVED in done.stderr, "there is no warning of removed jobs"
        if read.source is self.model.batches["report"] and self.model.has_outdated_report():
            assert re.search(rf"warning: .*{self.tags['first']}", done.stderr), "there is no warning of old parents"
        return True

    def check_files(self, tag, done):
        batch, directory = self.model.batches[tag], self.directory / self.tags[tag]
        files = batch.files()
        assert (done.returncode == 0) == (len(files) == len(batch.kept())), f"the members are {batch.kept()}"
        assert sorted(done.stdout.split()) == sorted(f"{directory.name}/{it}" for it in files), f"not {files}"
        for name, job in files.items():
            assert (directory / name).read_text() == job.input.output, f"{name} is not {job.input.output!r}"
        assert (EQUAL_NAMES in done.stderr) == batch.has_equal_names(), f"the members are {batch.kept()}"
        self.counts["whole results" if done.returncode == 0 else "partial results"] += 1

        warning = "".join(line for line in done.stderr.splitlines() if FORMER in line)
        named = set(re.findall(r"[\w./-]*\w", warning.replace(f"{directory.name}/", "")))
        assert not named & files.keys(), "a member's output is said to be that of a former member"
        for name in self.saved[tag].keys() - files.keys():
            job = self.saved[tag][name]
            is_former = job.is_kept and job not in batch.members and name not in batch.members.values()
            assert name in named or not is_former, f"{name} belongs to the former member {job}, and is not named"
            assert (directory / name).exists(), f"{name} was deleted"
            (directory / name).unlink()
        self.saved[tag] = files
