"""Draws the commands of a user's week. They depend only on the seed.

The user has a pipeline: the files below `in` have the tag `first`, their children `second`, and the sum of those `sum`.
The tag `other` shares jobs with `first` and is a batch too. The tag `report` collects children and is never updated.

Each submission holds the files as they are at that time, so any part of a week is a week too.
"""

import random
import signal
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath

TAGS = ["first", "other", "second", "report", "sum"]
TYPE, TYPO = "stamp", "stmap"
STEPS = 30

# There are few of each, so that paths, file names and contents meet again.
PATHS = [f"in/{directory}{name}" for directory in ["", "s1/", "s2/", "s3/"] for name in ["r.fq", "q.fq"]]
TEXTS = ["ant", "bee", "cod", "doe"]
SPELLINGS = ["in", "in", "in", "in/s*/r.fq", "in/s*/r.fq", "in/s*", "in/s*/*.fq in/*.fq", "in/s1/r.fq"]

# These options cannot change an output. No worker bids for a job with one of the second kind.
TERMS = ["", "--timeout 2h", "--priority 9", "--max-price 900", "--max-price-factor 3", "--policy lowest_cost"]
HOPELESS_TERMS = ["--max-price 9", "--metered"]
RETRIES = ["--max-attempts 1", "--exit-is-final"]


@dataclass(frozen=True)
class Submit:
    """A submission of files, of the children or the sum of `source`, or else of a text without a name."""

    tags: tuple
    files: dict = field(default_factory=dict)
    spelling: str = ""
    source: str = ""
    is_update: bool = True
    type: str = TYPE
    mode: str = "fast"
    terms: str = ""
    retries: str = RETRIES[0]
    has_deadline: bool = False
    failing: str = ""  # A job fails if it runs in this step and its input has this line.
    is_twice: bool = False
    interruption: tuple = ()  # The command gets a signal in place of its n-th request that is no GET.

    @property
    def is_sum(self):
        return self.tags[0] == "sum"

    def paths(self):
        """Returns what a shell makes of the spelling, without the patterns that match nothing."""
        entries = {path for file in self.files for path in [PurePosixPath(file), *PurePosixPath(file).parents]}
        return [str(path) for pattern in self.spelling.split() for path in sorted(entries) if path.match(pattern)]

    def __str__(self):
        source = self.source and f"--{'outputs' if self.is_sum else 'input'}-of {self.source}"
        words = ["submit", self.spelling or source or "--payload note", *(f"--tag {tag}" for tag in self.tags)]
        words += ["--update" * self.is_update, f"--type {self.type} MODE={self.mode}", self.terms, self.retries]
        words += ["--deadline 1h" * self.has_deadline, self.failing and f"({self.failing} fails)"]
        words += ["(twice at once)" * self.is_twice]
        words += [self.interruption and f"({self.interruption[0].name} at write {self.interruption[1]})"]
        words += [f"{path}={text}" for path, text in sorted(self.files.items())]
        return " ".join(filter(None, words))


@dataclass(frozen=True)
class Cancel:
    tag: str


@dataclass(frozen=True)
class Pause:
    """The user is away until retention has removed a member of this tag."""

    tag: str


class Desk:
    """The user's files and habits."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.files = {path: self.random.choice(TEXTS) for path in ["in/s1/r.fq", *self.random.sample(PATHS, 2)]}
        self.left_out = {}
        self.spelling = self.random.choice(SPELLINGS)
        self.modes = dict.fromkeys(TAGS, "fast")
        self.plain_share = self.random.choice([0, 0.1, 0.25])
        self.sharing_share = self.random.choice([0, 0.2, 0.6])

    def happens(self, probability):
        return self.random.random() < probability

    def change_a_file(self):
        path, other = self.random.choice(sorted(self.files)), self.random.choice(PATHS)
        match self.random.choice(["edit", "add", "rename", "move", "leave out", "bring back", "respell"]):
            case "edit":
                self.files[path] = self.random.choice(TEXTS)
            case "add":
                self.files.setdefault(other, self.random.choice([self.files[path], *TEXTS]))
            case "rename":
                self.files[path[:-4] + other[-4:]] = self.files.pop(path)
            case "move":
                self.files[other[:-4] + path[-4:]] = self.files.pop(path)
            case "leave out" if len(self.files) > 1:
                self.left_out[path] = self.files.pop(path)
            case "bring back":
                self.files |= self.left_out
            case "respell":
                self.spelling = self.random.choice(SPELLINGS)

    def command(self, tag):
        """Returns the update that the user means to run."""
        step = Submit((tag,), mode=self.modes[tag])
        if tag in ["second", "sum"]:
            return replace(step, source="first" if tag == "second" else "second")
        step = replace(step, files=dict(self.files), spelling=self.spelling)
        return step if step.paths() else replace(step, spelling="in")

    def varied(self, step):
        """Adds options and mistakes that last for one command."""
        choice = self.random.choice
        partner = {"first": "other", "other": "first", "second": "report"}.get(step.tags[0])
        if partner and self.happens(self.sharing_share):
            step = replace(step, tags=(*step.tags, partner))
        if self.happens(0.3):
            step = replace(step, terms=choice(TERMS), retries=choice(RETRIES), has_deadline=self.happens(0.3))
        if self.happens(0.2):
            step = replace(step, **choice([{"type": TYPO}, {"mode": "fsat"}, {"terms": choice(HOPELESS_TERMS)}]))
        if self.happens(self.plain_share):
            return replace(step, is_update=False)
        interruption = (choice([signal.SIGINT, signal.SIGKILL]), self.random.randint(1, 6))
        accidents = [{"failing": choice(TEXTS)}, {"is_twice": True}, {"interruption": interruption}]
        return replace(step, **choice(accidents)) if self.happens(0.4) else step

    def submission(self, tag):
        for _ in range(self.random.randint(0, 3) if tag in ["first", "other"] else 0):
            self.change_a_file()
        if self.happens(0.1):
            self.modes[tag] = self.random.choice(["fast", "slow"])
        return self.varied(self.command(tag))

    def episode(self):
        match self.random.choices(["stages", "stage", "note", "cancel"], [5, 10, 1, 1])[0]:
            case "stages":
                return [self.submission(tag) for tag in ["first", "second", "sum"][: self.random.randint(2, 3)]]
            case "stage":
                step = self.submission(self.random.choice(["first", "first", "other", "second", "sum"]))
                again = replace(step, interruption=(), failing="", has_deadline=self.happens(0.5))
                return [step, again] if step.is_update and self.happens(0.3) else [step]
            case "note":
                return [Submit(("other",), is_update=False, type=self.random.choice([TYPE, TYPO]))]
            case "cancel":
                tag = self.random.choice(["first", "second"])
                return [replace(self.submission(tag), terms=HOPELESS_TERMS[0]), Cancel(tag)]


def draw(seed):
    """Returns the steps of a week, which ends with a correct update of each stage."""
    desk = Desk(seed)
    stages = ["first", "second", "sum"]
    begins_with_updates = desk.happens(0.5)
    steps = [replace(desk.command(tag), is_update=begins_with_updates) for tag in stages[:2]]
    while len(steps) < STEPS:
        steps += desk.episode()
    steps.insert(desk.random.randrange(STEPS // 2, STEPS), Pause(desk.random.choice(stages[:2])))
    return steps + [desk.command(tag) for tag in stages]
