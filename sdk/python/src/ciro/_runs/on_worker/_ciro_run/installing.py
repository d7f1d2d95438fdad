"""Installs before a run's command starts, and tells the client how that goes."""

from __future__ import annotations

import contextlib
import os
import signal
import sys

from .plan import FAILED, INTERRUPTED, LOG, Installed, Recipe
from .steps import Installer
from .tools import Failed

_ADVICE = "If the worker lacks the internet, git or a compiler, --send-packages installs the packages on your machine."


def install(recipe: Recipe, sent: Installed, outputs: str, project: str, of_user: dict[str, str]) -> Installed | int:
    """Returns the run's exit code if it fails or is stopped."""

    def say(text: str) -> None:
        print(f"ciro: {text}", file=sys.stderr, flush=True)
        with contextlib.suppress(OSError), open(os.path.join(outputs, LOG), "a", encoding="utf-8") as log:
            print(f"ciro: {text}", file=log)

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return Installer(outputs, project, sent.variables, say).follow(recipe, sent.sites[0], of_user)
    except (Failed, OSError) as error:
        say(f"the installation has failed on the worker:\n{error}")
        if "No space left on device" in str(error):
            say("The worker's disk is full. --fresh-cache removes what your earlier runs have left there.")
        elif recipe["conda"] and "Could not solve" in str(error):
            say("A file from another system may name its builds. `conda env export --from-history` leaves those out.")
        elif not recipe["pixi"] and not recipe["builds"]:
            say(_ADVICE)
        return FAILED
    except KeyboardInterrupt:
        say("the installation was stopped")
        return INTERRUPTED
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
