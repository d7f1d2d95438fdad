"""A batch as a build cache: which jobs an update must use, and what a reader of a tag must get.

The model has no clock. It is told which jobs the cluster has, so retention may remove one at any moment. Where several
jobs fit an input, it accepts the command's choice. It raises an `AssertionError` for whatever it cannot explain.
"""

from collections import Counter
from dataclasses import dataclass, field
from enum import IntEnum
from pathlib import PurePosixPath

from batch_steps import HOPELESS_TERMS, TAGS, TYPO

PRICE = 50
ENDED = {"completed", "failed", "cancelled"}


class Refusal(IntEnum):
    """Whether a reader refuses a batch. With `MAY`, the outputs are right, but the cluster may be unable to tell."""

    NEVER = 0
    MAY = 1
    MUST = 2


@dataclass(frozen=True)
class Input:
    name: str | None
    key: tuple  # This is all that decides the output.
    output: str
    parents: tuple = ()


@dataclass(eq=False)
class Job:
    id: str
    name: str | None
    index: int
    input: Input
    step: object
    state: str = "pending"
    is_kept: bool = True
    cancellation: str = ""  # It is "due" or "possible" after a command that must or may cancel the job.

    def __repr__(self):
        return f"<{self.id[:8]} {self.name} {self.state}{'' if self.is_kept else ' removed'}>"

    def fits(self, step, state):
        """Tells whether an update can use this job, in that state, for an input with its key."""
        has_equal_terms = all(getattr(self.step, it) == getattr(step, it) for it in ["terms", "retries", "tags"])
        return state == "completed" or (state not in ENDED and has_equal_terms)

    def destinies(self):
        """Returns the states in which the job may come to rest."""
        parents = {parent.state for parent in self.input.parents}
        if self.cancellation == "due":
            state = "cancelled"
        elif parents & {"failed", "cancelled"}:
            state = "failed"
        elif parents - ENDED or self.step.type == TYPO or self.step.terms in HOPELESS_TERMS:
            state = "pending"
        else:
            state = "failed" if self.step.failing in self.input.output.splitlines() else "completed"
        has_lost_a_parent = not all(parent.is_kept for parent in self.input.parents)
        return {state, *["failed"] * has_lost_a_parent, *["cancelled"] * (self.cancellation == "possible")}


@dataclass
class Batch:
    members: dict = field(default_factory=dict)  # This maps each job to its name here, also after its removal.
    chosen: dict = field(default_factory=dict)  # These were the members after the last update.
    updates: int = 0
    changes: int = 0
    unfinished: Refusal = Refusal.NEVER
    origins: list = field(default_factory=list)

    def kept(self):
        """Returns the members that the cluster still has, in the order of their submission."""
        return {job: self.members[job] for job in sorted(self.members, key=lambda job: job.index) if job.is_kept}

    def has_equal_names(self):
        names = [name for name in self.kept().values() if name]
        return len(set(names)) < len(names)

    def note(self, origin, jobs):
        if origin:
            origin.jobs = list(jobs)
            self.origins.append(origin)

    def staleness(self):
        return max([self.unfinished, *(origin.staleness() for origin in self.origins)])

    def refusal(self):
        """The cluster knows only the members that an update has chosen. The loss of another one gets a warning."""
        return self.staleness() if all(job.is_kept for job in self.chosen) else Refusal.MUST

    def files(self):
        """Returns the job of each file that `job result` writes. The newest of a name gets that name."""
        files = {}
        for job, name in reversed(self.kept().items()):
            if job.state == "completed":
                name = name or job.name or job.id
                files[f"{name}.{job.id}" if name in files else name] = job
        return files


class Origin:
    """A batch as it was when the jobs of a later stage were drawn from it."""

    def __init__(self, source):
        self.source, self.members = source, source.kept()
        self.updates, self.changes, self.refusal = source.updates, source.changes, source.refusal()
        self.jobs = []

    def may_have_missed_a_parent(self, is_refused):
        lost = self.members.keys() - self.source.kept().keys()
        return bool(lost if is_refused else lost - self.source.chosen.keys())

    def staleness(self):
        if self.source.updates > self.updates and self.source.chosen != self.members:
            own = Refusal.MUST
        else:
            # The source has changed and changed back, or a plain submission has added to it.
            own = Refusal.MAY if self.source.changes > self.changes else Refusal.NEVER
        staleness = max(own, self.source.staleness())
        return staleness if any(job.is_kept for job in self.jobs) else min(staleness, Refusal.MAY)


def names_of_files(step):
    """Returns the name of each file's job: its path below `in`, or else as much of its path as tells it apart."""
    if step.spelling == "in":
        return {file: file.removeprefix("in/") for file in step.files}
    files = [PurePosixPath(it) for it in step.files if any(f"{it}/".startswith(f"{path}/") for path in step.paths())]
    counts = Counter(file.name for file in files)
    return {str(file): file.name if counts[file.name] == 1 else f"{file.parent.name}/{file.name}" for file in files}


def stamped(step, name, identity, text, parents=()):
    """Returns an input of the job type `stamp`, which writes the mode and the file's name before the text."""
    file_name = PurePosixPath(name or "").name
    key = (step.type, step.mode, file_name, identity)
    return Input(name, key, f"{step.mode} {file_name}\n{text}", parents)


class Model:
    def __init__(self):
        self.jobs = {}
        self.batches = {tag: Batch() for tag in TAGS}

    def observe(self, listed):
        """Takes note of the jobs that the cluster has, by their ids."""
        for id, job in self.jobs.items():
            job.is_kept = id in listed
            job.state = listed[id]["state"] if job.is_kept else job.state

    def states(self):
        return {job: job.state for job in self.jobs.values() if job.is_kept}

    def tagged(self, tag):
        return [job for job in self.states() if tag in job.step.tags]

    def bill(self, tag):
        return sum(PRICE for job in self.tagged(tag) if job.state == "completed")

    def is_at_rest(self):
        for job, state in self.states().items():
            assert state not in ENDED or state in job.destinies(), f"{job} should be {job.destinies()}"
        return all(state in job.destinies() for job, state in self.states().items())

    def inputs(self, step):
        if step.files:
            texts = {name: step.files[file] for file, name in names_of_files(step).items()}
            return [stamped(step, name, text, f"{text}\n") for name, text in texts.items()]
        if not step.source:
            return [stamped(step, None, "note", "note\n")]
        parents = sorted(self.batches[step.source].kept().items(), key=lambda member: member[1])
        if step.is_sum:
            text = "".join([*(f"{name}\n" for _, name in parents), *(job.input.output for job, _ in parents)])
            return [stamped(step, None, tuple(parents), f"sum\n{text}", tuple(job for job, _ in parents))]
        newest = {name: job for job, name in parents}
        names = {job: name if newest[name] is job else f"{name}.{job.id}" for job, name in parents}
        return [stamped(step, name, job, job.input.output, (job,)) for job, name in names.items()]

    def admit(self, step, inputs, listed):
        """Adds the jobs that a command has submitted to the batches of all their tags, and returns them."""
        by_name = {input.name: input for input in inputs}
        new = []
        for id in listed.keys() - self.jobs.keys():
            name = listed[id].get("name")
            input = by_name.get(name) or by_name.get(None)
            assert input, f"a job is named {name}, but the inputs are {list(by_name)}"
            self.jobs[id] = Job(id, name, listed[id]["submitted_index"], input, step, listed[id]["state"])
            new.append(self.jobs[id])
        for tag in step.tags:
            self.batches[tag].members |= {job: job.input.name for job in new}
            self.batches[tag].changes += bool(new)
        return new

    def check_economy(self, step, inputs, before, new):
        """No work is submitted that a job of the tag has done, or is doing on the same terms."""
        usable = [job for job in self.tagged(step.tags[0]) if job in before and job.fits(step, before[job])]
        usable = [job for job in usable if job.state != "failed"]
        # The second of two commands is right to repeat a job of the first that has failed by then.
        counted = [job for job in new if not (step.is_twice and job.state == "failed")]
        lacking = Counter(input.key for input in inputs) - Counter(job.input.key for job in usable)
        surplus = Counter(job.input.key for job in counted) - lacking
        again = [job for job in new + usable if job.input.key in surplus]
        assert not surplus, f"work is submitted again: {again}"

    def match(self, step, inputs, before, listed_members):
        """Returns the members with their names if each input has its own job that fits and no job is left over."""
        earlier = self.batches[step.tags[0]].members
        listed = {self.jobs[id]: name for id, name in listed_members.items()}
        just_removed = [job for job in before if not job.is_kept and step.tags[0] in job.step.tags]
        free = [job for job in [*listed, *just_removed] if job not in before or job.fits(step, before[job])]

        def distance(pair):
            job, name = pair
            return job not in listed, listed.get(job) != name, earlier.get(job) != name, job not in earlier

        pairs = [(job, input.name) for job in free for input in inputs if job.input.key == input.key]
        members = {}
        for job, name in sorted(pairs, key=distance):
            if job not in members and name not in members.values():
                members[job] = name
        return members if len(members) == len(inputs) and listed.keys() <= members.keys() else None

    def check_choice(self, step, members, before):
        """A completed job is preferred, and an input that is up to date keeps its job."""
        batch = self.batches[step.tags[0]]
        spare = [job for job in self.tagged(step.tags[0]) if before.get(job) == "completed" and job not in members]
        for job, name in members.items():
            for rival in (it for it in spare if it.input.key == job.input.key):
                assert before.get(job) == "completed", f"{job} is chosen, although {rival} has completed"
                is_displaced = batch.members.get(rival) == name and batch.members.get(job) != name
                assert not is_displaced, f"{job} has taken the name {name} from {rival}"

    def choose(self, step, members, origin, cancellation):
        """Records an update of the first tag."""
        batch = self.batches[step.tags[0]]
        leaving = batch.members.keys() - members.keys()
        batch.changes += batch.members != members
        batch.updates += 1
        batch.members, batch.chosen, batch.unfinished = dict(members), dict(members), Refusal.NEVER
        batch.origins = []
        batch.note(origin, members)
        for job in leaving:
            is_needed = any(job in other.members for other in self.batches.values())
            is_of_its_kind = job.name or None in members.values()
            if is_of_its_kind and not is_needed and job.state not in ["completed", "failed"] and not job.cancellation:
                job.cancellation = cancellation

    def interrupt(self, step, members, origin, new):
        """Records an update that may have done nothing, a part, or all that a reader can see."""
        batch = self.batches[step.tags[0]]
        if members and (new or members.keys() != batch.members.keys()) and all(job.is_kept for job in members):
            self.choose(step, members, origin, "possible")
        elif new:
            batch.unfinished = Refusal.MUST
        batch.unfinished = max(batch.unfinished, Refusal.MAY)

    def has_outdated_report(self):
        """Tells whether `report`, which is no job's first tag, has a child whose parent has left its batch."""
        return any(job.input.parents[0] not in self.batches["first"].members for job in self.batches["report"].kept())

    def cancel(self, tag):
        for job in self.tagged(tag):
            if job.state not in ENDED:
                job.cancellation = "due" if job in self.batches[tag].members else "possible"
