"""What the client and the runner agree on: the job's payload, and the names of its files."""

from __future__ import annotations

from typing import NamedTuple, TypedDict

# Shared files. The paths in the trees of code and data are those below `outputs`.
RUNNER = ".ciro-packages"
SITE = ".ciro-site"
CODE = ".ciro-code"
# In a sandbox, the worker lays `outputs` over the trees with such a name.
DATA = ".ciro-data-layer-"
# JSON: the command and the options, for the client's later use. Its name keeps it in the cluster as long as the code.
ORIGIN = ".ciro-code.json"
# JSON: the names of the code's files, each with its time of modification in nanoseconds, the oldest first.
TIMES = ".ciro-times"
# JSON: a `Recipe`. It is absent if the worker installs nothing.
RECIPE = ".ciro-recipe"
# The file on the client's standard input.
INPUT = ".ciro-input"

# Below `outputs`.
PROJECT = "project"
HOME = "home"
LOG = "ciro-output.log"
# In a run with several commands, PARTS/NUMBER is laid out for each as `outputs` is for a single one.
PARTS = "ciro-parts"
# The files that the worker does not save while they are unchanged.
SENT = ".ciro-sent"
# The worker lists in it the sent files that a run has removed, and its links to data.
CHANGES = ".ciro-changes"
# The id of the job that has laid out the directory.
OWNER = ".ciro-job"
# An `End`. Without it, the files were saved while the command ran.
END = ".ciro-end"
# JSON: what the attempt has used. The worker adds it to the last save.
UTILIZATION = ".ciro-utilization"
# The worker names in it what an archive lacks.
LEFT_OUT = "ciro-left-out.txt"
# Beside `outputs`, and below it in a last save: `tmp` and `var-tmp`.
TEMPORARY = ".ciro-temporary"
# Below the temporary directory, and followed by its number: that of one of several commands.
TEMPORARY_OF_PART = "ciro-part-"
# Beside `outputs`: a link whose target is the command's start time. While it exists, the worker makes periodic saves
# only if that process lives, and takes a last save for half written.
COMMAND_MARK = ".ciro-command"

# A command takes only the secrets that its job type lists, so all are in this one, as JSON.
SECRETS = "FUNCTION_SECRETS"

# All processes of a run have the runner's process id in this variable. That line ends the run of `ciro shell`.
RUNNER_PID = "CIRO_RUNNER_PID"
LOGOUT = f"kill -USR1 ${RUNNER_PID}"
RECONNECT_SECS = 900
# The variable of a process that only keeps forwarded ports open. It is none of the run's programs.
KEEPS_PORTS = "CIRO_KEEPS_PORTS=1"

# The exit code for a failure of the runner or the client.
FAILED = 125
INTERRUPTED = 130
# As a shell gives them.
SIGNAL_CODES = range(129, 193)

SHELL_SUFFIXES = (".sh", ".bash", ".zsh", ".sbatch", ".slurm", ".mk", "Makefile", "makefile")
SOURCE_SUFFIXES = (".py", ".pyi", ".pyx", ".sh", ".yaml", ".yml", ".toml", ".c", ".cc", ".cpp", ".cu", ".h")
_PRIVATE = frozenset({".git", ".env", ".envrc", ".netrc", ".ssh", ".aws", "id_rsa", "id_ecdsa", "id_ed25519"})


class Python(TypedDict):
    """The virtual environment of the command."""

    # Such as "Python 3.11 on x86_64", if the packages work only with that.
    needs: str
    # Directories for `sys.path`, below the project.
    paths: list[str]
    keeps_image_packages: bool
    # Where the client's project has it, such as .venv. Empty if that is elsewhere.
    place: str


class Conda(TypedDict):
    # The text of an environment.yml, and its directory below the project.
    file: str
    directory: str
    variables: dict[str, str]
    # Changes with the project's files that it installs. Empty if it installs none.
    stamp: str


class Pixi(TypedDict):
    # Below the project.
    manifest: str
    # The first one is activated.
    environments: list[str]
    # Changes with the manifest, its lock, and the project's files that it installs.
    stamp: str


class Build(TypedDict):
    """A package of the project with compiled code."""

    directory: str
    is_editable: bool
    # For a build that would ask git, which has no history on a worker.
    version: str
    stamp: str


class Recipe(TypedDict):
    """What the worker installs, in this order. At most one of the first three is set."""

    conda: Conda | None
    pixi: Pixi | None
    # Such as "3.12", if the worker lacks that version.
    python: str
    # The texts of two pylock.toml, or empty: the packages with wheels, and those to build.
    wheels: str
    sources: str
    builds: list[Build]


class Installed(NamedTuple):
    """What a run has after its recipe."""

    # The Python for its virtual environment. None if conda or pixi has made the environment.
    python: str | None
    # The directories with packages. An earlier one wins.
    sites: list[str]
    # Those of the command, with the environment of conda or pixi activated.
    variables: dict[str, str]


class Head(TypedDict):
    """What git's HEAD is in the project."""

    commit: str
    # Such as "refs/heads/main". Empty if it is detached.
    branch: str


class Part(TypedDict):
    """One of the commands that share a run."""

    command: list[str]
    env: dict[str, str]
    # The command's values, for the lines of its output.
    label: str


class Plan(TypedDict):
    # Empty for `ciro shell`.
    command: list[str]
    # Code that was modified after this time, in nanoseconds, is newer than the files of the earlier run.
    earlier_run_ns: int | None
    # The names that the user has given to --include. If they are newer, they replace the files of the earlier run.
    included: list[str]
    # The standard input: "empty", "sent" as a shared file, or "unsent", so that a read must fail.
    input: str
    # A run without a command ends when nobody was connected for this long.
    idle_secs: int | None
    # Where it starts, below the project.
    directory: str
    env: dict[str, str]
    # The project's name on the client's machine.
    project: str
    head: Head | None
    # By their names below `outputs`: the links into the lab's directories.
    links: dict[str, str]
    # The directories in /tmp that the command's arguments need, and that the client's machine has.
    temporary: list[str]
    # None: the image is taken as it is.
    python: Python | None
    # The columns and rows of a pseudo-terminal.
    terminal: list[int] | None
    # Whether both output streams go to one place on the client, so that their order matters.
    merges_streams: bool
    # Empty unless the run has several commands. Then `command` and `env` are those of the first.
    parts: list[Part]
    # For each command, the directory with its files in the archive of an earlier run. "" is the top.
    sources: list[str]
    finds_metrics: bool


class End(TypedDict, total=False):
    exit_code: int
    # What the command has made that does not come back.
    notes: list[str]
    # The numbers of its metrics.json. One that is not finite is a text.
    metrics: dict[str, float | str]
    # For one of several commands: its time, and whether it was stopped with the whole run.
    seconds: float
    is_interrupted: bool
    # For a run with several commands, whose page reads only this file. None for one that was killed.
    parts: list[End | None]


def part_directory(number: int) -> str:
    return f"{PARTS}/{number}"


def is_private(name: str) -> bool:
    """Workers do not save such a file or directory, and clients do not take one."""
    return name in _PRIVATE or name.startswith(".env.")
