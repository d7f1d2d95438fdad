"""The options of a run, and what they become with the project and the cluster."""

from pathlib import Path
from typing import NamedTuple

from . import offers, own_view
from .contents import Contents, Wanted
from .money import Funds
from .on_worker._ciro_run.plan import Python
from .origin import Invocation
from .packages import RunPackages
from .placement import Placement, Wishes

# The feature level that keeps the files of runs, and has sweeps and idle timeouts.
LEVEL = 9


class Options(NamedTuple):
    # None for a shell.
    command: list[str] | None
    wishes: Wishes
    timeout_secs: int | None
    max_price: str | None
    # False if the run has no GPU only by default.
    names_gpus: bool
    wanted: Wanted
    requirements: list[Path]
    has_packages: bool
    # The paths of `--needs`.
    needs: list[str]
    has_fresh_cache: bool
    allows_less_data: bool
    is_resumable: bool
    is_preemptible: bool
    priority: int | None
    save_every_secs: int
    is_detached: bool
    permits_ssh: bool
    notify: str | None
    is_sweep: bool
    # Whether `--yes` has allowed a large sweep.
    is_confirmed: bool
    invocation: Invocation


class Settled(NamedTuple):
    """The facts that all runs have in common, before any file is read."""

    root: Path
    cluster: offers.Cluster
    contents: Contents
    funds: Funds
    wishes: Wishes
    place: Placement
    needs: own_view.Needs | None
    site: RunPackages | None
    python: Python | None
    input_kind: str
    awaits_fetch: bool
