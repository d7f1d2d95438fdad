"""The last lines of a run: how it has ended, what it has cost, where its files are, and what is not whole."""

import re
import time
from collections.abc import Iterable
from pathlib import Path

from .._amounts import Currency
from .._errors import CiroError
from .._packages import installed
from .._transport import Transport
from . import fetch, record, utilization
from .archives import LAST, PERIODIC
from .directory import EARLIER, OF_ATTEMPT
from .fetch import Fetched
from .on_worker._ciro_run.names import some
from .on_worker._ciro_run.plan import LOG
from .outcome import Outcome, outcome_of
from .run import Run, time_of
from .screen import counted, duration_text, say, size_text
from .unpacking import TMP

_TAIL_BYTES = 4096
# A launcher such as torchrun prints much after the error of each of its processes.
_LONG_TAIL_BYTES = 64 << 10
_OLDER = (f"{EARLIER}/", OF_ATTEMPT)
_CONTINUE = "`ciro run --from {name} COMMAND` continues from its files."


def tell_end(run: Run, currency: Currency) -> Outcome:
    outcome, seconds = outcome_of(run), run.seconds()
    where = " before it started" if seconds is None else f" after {duration_text(seconds)} on {run.machine()}"
    owed = int(run.job["owed"] or 0)
    say(f"{run.name} {outcome.phrase}{where}, and cost {currency.text(owed) if owed else 'nothing'}")
    if run.attempt > 1 and seconds is not None:
        say(f"that was attempt {run.attempt}; `ciro ui {run.name}` shows the earlier ones")
    if outcome.hint:
        say(outcome.hint)
    return outcome


async def fetch_with_records(
    transport: Transport, run: Run, into: Path | None, records: record.Writer
) -> list[Fetched | None]:
    """As `fetch.fetch`. An error says how to try again."""
    try:
        all_fetched = await fetch.fetch(transport, run, into)
        for part, fetched in zip(run.parts(), all_fetched, strict=True):
            if fetched:
                await records.write(part, fetched)
    except (CiroError, OSError) as error:
        again = f"They stay in the cluster, and `ciro fetch {run.name}` tries again."
        detail, hint = (error.detail, error.hint or again) if isinstance(error, CiroError) else (str(error), again)
        raise CiroError("not_fetched", f"the files of {run.name} were not fetched: {detail}", hint) from None
    return all_fetched


async def bring_files(transport: Transport, run: Run, into: Path | None, currency: Currency) -> bool:
    """Fetches the files, and says where they are. Returns whether none of those that were saved is missing."""
    all_fetched = await fetch_with_records(transport, run, into, record.Writer(transport, currency))
    if first := all_fetched[0]:
        for sentence in await on_use(transport, run, first):
            say(sentence)
    return all([await _tell_fetched(transport, run, fetched) for fetched in all_fetched])


async def on_use(transport: Transport, run: Run, fetched: Fetched) -> list[str]:
    advice = await utilization.on_sharing(transport, run, fetched.use)
    return [*utilization.on_whole_run(run, fetched.use), *[advice] * bool(advice)]


def losses_of(run: Run, fetched: Fetched | None) -> list[str]:
    return [*(fetched.losses if fetched else []), *_on_failed_save(run, fetched)]


async def on_failure(transport: Transport, run: Run, fetched: Fetched) -> str:
    """Advice by the end of the command's output. It may be empty."""
    end = _end_of(fetched.directory / LOG)
    return _on_missing_module(end) or await utilization.on_lack_of_gpu_memory(transport, run, end)


async def _tell_fetched(transport: Transport, run: Run, fetched: Fetched | None) -> bool:
    losses = losses_of(run, fetched)
    if fetched:
        _tell_files(fetched, run)
    elif run.seconds() is not None or not run.has_ended:
        every = duration_text(run.job["save_every_secs"])
        say(
            f"it has saved no files{_on_worker(run)}"
            if run.has_ended
            else f"it has saved no files yet; it saves every {every} while it runs"
        )
    for note in [*((fetched and fetched.notes) or []), *losses]:
        say(f"warning: {note}")
    if fetched and fetched.lacks_saved_files and run.awaits_fetch():
        say(f"The run stays unfetched. `ciro rm --yes {run.name}` gives the missing files up.")
    if fetched and run.exit_code() and (advice := await on_failure(transport, run, fetched)):
        say(advice)
    if fetched and run.has_ended and run.exit_code() is None:
        say(_CONTINUE.format(name=run.name))
    return not losses


def _on_failed_save(run: Run, fetched: Fetched | None) -> list[str]:
    """A save that has failed earlier is no loss if the command's end was saved."""
    failure = run.job.get("save_failure")
    if not failure or (fetched and fetched.version.stage == LAST and fetched.version.attempt >= failure["attempt"]):
        return []
    is_end_there = fetched and fetched.notes is not None and "last" not in failure
    return [] if is_end_there else [f"its last save has failed: {failure['detail']}"]


def _on_worker(run: Run) -> str:
    """For a run that has ended without the last save of its worker."""
    return f". If {run.machine()} has newer ones, it sends them when it is back, and `ciro ps` tells you"


def _end_of(log: Path) -> str:
    if not log.is_file():
        return ""
    with log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - _LONG_TAIL_BYTES))
        return file.read().decode(errors="replace")


def _on_missing_module(end_of_output: str) -> str:
    """Empty unless the output ends with the lack of a module that is installed here."""
    missing = re.findall(r"No module named '?(\w+)", end_of_output[-_TAIL_BYTES:])
    package = installed.providers(missing[-1:]).get(missing[-1]) if missing else None
    advice = "name it in requirements.txt"
    return f"{package} is installed here, but was not sent: {advice}." if package else ""


def _tell_files(fetched: Fetched, run: Run) -> None:
    own = {name: size for name, size in fetched.sizes.items() if name != LOG and not name.startswith(_OLDER)}
    if own:
        amount = f"{counted(len(own), 'file')} ({size_text(sum(own.values()))}: {some(sorted(_tops(own)))})"
        say(f"{amount} {'is' if len(own) == 1 else 'are'} in {fetched.directory}")
    else:
        has_written_none = fetched.notes is not None and not fetched.losses
        what = "it has written no file" if has_written_none else "no file has come back"
        say(f"{what}; its output is in {fetched.directory / LOG}")
    earlier = [name.removeprefix(f"{EARLIER}/") for name in fetched.sizes if name.startswith(f"{EARLIER}/")]
    if temporary := [name.removeprefix(f"{TMP}/") for name in own if name.startswith(f"{TMP}/")]:
        say(f"{TMP}/ has what it has left in /tmp: {some(sorted(_tops(temporary)))}")
    if not fetched.is_whole and run.state == "completed":
        say("warning: a file has shrunk since its last save. If a step has crashed unnoticed, it may be incomplete")
    elif not fetched.is_whole:
        say("warning: a file that it was writing at its end may be incomplete")
    if earlier:
        say(f"{EARLIER}/ has the versions of its last whole save: {some(sorted(earlier))}")
    for top in sorted(_tops(name for name in fetched.sizes if name.startswith(OF_ATTEMPT))):
        say(f"{top} has the files of that attempt, which no later one has continued")
    if not run.has_ended and fetched.version.stage == LAST:
        say(f"warning: these are the files of attempt {fetched.version.attempt}, and the run has not ended")
    elif fetched.notes is None and fetched.version.stage == PERIODIC:
        say(f"warning: {_age_of_save(run, fetched)}")


def _tops(names: Iterable[str]) -> set[str]:
    return {name.partition("/")[0] + "/" * ("/" in name) for name in names}


def _age_of_save(run: Run, fetched: Fetched) -> str:
    saved_at = fetched.version.saved_at
    if not run.has_ended:
        return f"it is still running, and these are the files of its save {duration_text(time.time() - saved_at)} ago"
    age = time_of(run.job["finished_at"]) - saved_at
    when = f"{duration_text(age)} before its end" if age >= 1 else "when it was told to stop"
    return f"these are the files of its save {when}{'' if run.job.get('last_saves') else _on_worker(run)}"
