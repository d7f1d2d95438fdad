"""Chooses the packages for the calls of one submission, from its options and from what its code and values use."""

import contextlib
from collections.abc import Collection

from .._errors import CiroError
from .._packages import installed
from . import bundle
from .capture.captured import Captured
from .options import FunctionOptions, needs_gpu, packages_of


def for_calls(captured: Captured, options: FunctionOptions, used: Collection[str], machine: str) -> bundle.Packages:
    """Blocks. If the options name no packages, it takes those of `used`, with their imported optional dependencies.

    A library may import those late. Packages that values need are added to named ones, such as pyarrow for a DataFrame.
    """
    wanted, has_gpu = packages_of(options), needs_gpu(options)
    if not wanted and not options.keys() & {"image", "packages"}:
        names = set(installed.providers(used).values())
        wanted = [*sorted(names)]
        # An optional one may have no wheel.
        with contextlib.suppress(CiroError):
            if extras := installed.imported_extras(names) - names:
                return bundle.prepare(sorted(names | extras), machine, has_gpu)
    prepared = bundle.prepare(wanted, machine, has_gpu)
    of_values = captured.modules_of_values & captured.modules
    if wanted and "image" not in options and (needed := lacking(of_values, prepared)):
        return bundle.prepare([*wanted, *sorted(set(needed.values()))], machine, has_gpu)
    return prepared


def lacking(modules: Collection[str], prepared: bundle.Packages) -> dict[str, str]:
    """The installed package of each top-level module that the workers do not get."""
    return installed.providers(it for it in modules if it.partition(".")[0] not in prepared.modules)
