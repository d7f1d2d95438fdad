"""How a run has ended: in a word, in a phrase, and as an exit code."""

import signal
from typing import NamedTuple

from .on_worker._ciro_run.plan import FAILED, INTERRUPTED, End
from .run import Part, Run
from .screen import duration_text

# As `timeout` gives it.
TIMED_OUT = 124
_LOST = ("worker_lost", "worker_restarted", "worker_forgot", "lease_expired", "lease_lost")
_KILLED = 137
_MORE_MEMORY = "--memory gives it more."
_WITHOUT_START = ("parent_failed", "parent_lost", "untrusted_files")
_IDLE = "its GPUs were idle"
_SIGNALS = {134: "SIGABRT", 135: "SIGBUS", _KILLED: "SIGKILL", 139: "SIGSEGV", 128 + signal.SIGILL: "SIGILL"}


class Outcome(NamedTuple):
    # A few words for a table.
    word: str
    # Completes a sentence that begins with the run's name.
    phrase: str
    exit_code: int
    hint: str = ""


def of_part(part: Part, end: End | None) -> Outcome:
    """For a run that has ended. `end` is what its files say about this command."""
    if part.has_neighbours() and end and not end.get("is_interrupted"):
        return _of_exit_code(end["exit_code"])
    return outcome_of(part.run)


def _of_exit_code(exit_code: int) -> Outcome:
    if exit_code == 0:
        return Outcome("completed", "has completed", 0)
    if exit_code == _KILLED:
        return Outcome("killed", "was killed, probably for lack of memory,", _KILLED, _MORE_MEMORY)
    if exit_code in _SIGNALS:
        return Outcome(f"crashed ({_SIGNALS[exit_code]})", f"has crashed with {_SIGNALS[exit_code]}", exit_code)
    return Outcome(f"exit code {exit_code}", f"has failed with exit code {exit_code}", exit_code)


def advice_to_repeat(run: Run) -> str | None:
    """For a run that has never started, because it has not got the files of the run that it waited for."""
    if run.error_code() not in _WITHOUT_START:
        return None
    return f"{run.job['error']['detail']}. Start it again with --from that run, or with the run that has continued it."


def outcome_of(run: Run) -> Outcome:
    """Of a run that has ended."""
    code, exit_code = run.error_code(), run.exit_code()
    if run.state == "cancelled":
        return Outcome("cancelled", "was cancelled", INTERRUPTED)
    if code == "out_of_memory":
        return Outcome("out of memory", "has run out of memory", _KILLED, _MORE_MEMORY)
    if exit_code is not None:
        return _of_exit_code(exit_code)
    if code in _WITHOUT_START:
        return Outcome("never started", "was given up", FAILED, f"{run.job['error']['detail']}.")
    if code == "timeout" and run.job["error"]["detail"].startswith(_IDLE):
        idle = duration_text(run.job.get("idle_timeout_secs", 0))
        hint = f"Its GPUs were idle for {idle}. A longer --idle-timeout allows longer pauses."
        return Outcome("GPU idle", "has reached its idle timeout", TIMED_OUT, hint)
    if code == "timeout":
        hint = "--timeout gives it more time, if --max-price and your balance pay for that."
        return Outcome("timed out", "has reached its timeout", TIMED_OUT, hint)
    if code == "budget_used":
        return Outcome("price limit reached", "has used up its --max-price or its part of your balance", TIMED_OUT)
    if code in _LOST or code == "worker_stopping":
        phrase = "has lost its worker" if code in _LOST else "was stopped by its worker's owner"
        return Outcome("worker lost" if code in _LOST else "worker stopped", phrase, FAILED, _resumable_hint(run))
    lines = (run.job["error"] or {}).get("detail", "").strip().splitlines()
    detail = [line for line in lines if not line.startswith("the job is not resumable")] or [""]
    return Outcome(f"failed ({code})", f"has failed ({code}: {detail[-1][:300]})", FAILED)


def _resumable_hint(run: Run) -> str:
    if run.job.get("resumable", True) or not (run.job.get("saved") or {}).get("attempt"):
        return ""
    return "If the program loads what it finds, --resumable lets a run continue by itself."
