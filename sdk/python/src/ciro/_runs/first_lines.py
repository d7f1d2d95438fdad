"""The first lines of a run: what is sent, what is left out, and what the run may cost."""

from collections.abc import Iterable, Sequence
from pathlib import Path

from .. import _tree
from .._packages.gpus import Torch
from .money import Funds
from .offers import Offer
from .on_worker._ciro_run.names import some
from .packages import RunPackages
from .packages.torch_builds import text_of
from .placement import Placement, Timeout, resources_text
from .screen import counted, duration_text, say, size_text
from .selection import MUCH_CODE_BYTES, Entry, Selection, shown
from .tasks import Group

_LARGE_PACKAGES_BYTES = 100 << 20


def tell_files(root: Path, files: Selection) -> None:
    say(f"code: {_amount(files.code)} of {root}")
    if tops := [shown(top) for top, tree in files.data.items() if any(map(Entry.size, tree))]:
        say(f"data, read-only: {_amount(entry for tree in files.data.values() for entry in tree)} in {some(tops)}")
    if files.left_out:
        nearest = sorted(files.left_out, key=lambda name: name.count("/"))
        say(f"left out: {some([shown(name) for name in nearest])}")
    if sum(entry.size() for entry in files.code if entry.size() < _tree.LARGE_BYTES) > MUCH_CODE_BYTES:
        say("warning: the code is sent again after each change. With --data PATH, a directory stays on the worker.")


def tell_input(size: int) -> None:
    say(f"standard input: {size_text(size)}")


def tell_lab(paths: Iterable[str]) -> None:
    if distinct := sorted(set(paths)):
        say(f"read on the worker, and not sent: {some(distinct)}")


def _amount(entries: Iterable[Entry]) -> str:
    sizes = [entry.size() for entry in entries if entry.is_file()]
    return f"{counted(len(sizes), 'file')} ({size_text(sum(sizes))})"


def tell_packages(site: RunPackages | None) -> None:
    if not site or not (site.files or site.recipe):
        return say("packages: none")
    sent_bytes = sum(item["size"] for _, item in site.files)
    steps = _steps_on_worker(site)
    if not steps:
        say(f"packages: {site.count} ({size_text(sent_bytes)}), from {site.origin}")
    else:
        sent = f"; {site.count} ({size_text(sent_bytes)}) go from here" * bool(site.count)
        say(f"packages: from {site.origin}. The worker installs {', and '.join(steps)}{sent}")
    if not site.is_for_python and sent_bytes + site.fetched_bytes > _LARGE_PACKAGES_BYTES:
        say("if the command needs no Python, --no-packages saves that time")
    return None


def _steps_on_worker(site: RunPackages) -> list[str]:
    if not (recipe := site.recipe):
        return []
    size = f" ({size_text(site.fetched_bytes)})" * bool(site.fetched_bytes)
    steps = {
        "the environment with pixi": recipe["pixi"],
        "the environment with micromamba": recipe["conda"],
        f"Python {recipe['python']}": recipe["python"],
        counted(site.fetched, "package") + size: site.fetched,
        f"a build of {some([it['directory'] + '/' for it in recipe['builds']])}": recipe["builds"],
    }
    return [text for text, is_needed in steps.items() if is_needed]


def tell_torch(torch: Torch, fitting: Placement, able: Placement) -> None:
    if fitting.workers() < able.workers():
        say(f"only {fitting.workers()} of the {able.workers()} workers with a GPU can take {text_of(torch)}")


def tell_terms(place: Placement, timeout: Timeout, funds: Funds) -> None:
    wanted = place.resources
    machine = resources_text(wanted["cpus"], wanted["ram_mb"], wanted.get("gpus", 0))
    machine += f" (reduced {place.reduced})" * bool(place.reduced)
    if place.image:
        machine += f", in {place.image}" + " without a network" * (place.offers[0]["network"] is False)
    limit = duration_text(timeout.seconds) + (f" (limited by {timeout.limited_by})" if timeout.limited_by else "")
    say(f"machine: {machine}, for at most {limit}; {_price_text(place, timeout.seconds, funds)}")
    if not any(it["ready"] for it in place.offers):
        say("it will wait, because each worker that fits is offline, paused, or used by its owner")
    least = min(place.bid(offer, timeout.seconds) for offer in place.offers)
    if funds.available is not None and least > funds.available:
        missing = funds.text(least - funds.available)
        say(f"warning: it waits until your other jobs release {missing} of the balance; a shorter --timeout needs less")


def tell_sweep(groups: Sequence[Group], place: Placement, timeout: Timeout, funds: Funds) -> None:
    count = sum(map(len, groups))
    runs = counted(count, "run") if count == len(groups) else f"{count} commands in {counted(len(groups), 'run')}"
    highest = 0 if funds.is_free else max(_bids(place, timeout.seconds, funds))
    if not highest:
        return say(f"sweep: {runs}")
    if funds.max_price is not None and funds.max_price <= highest:
        return say(f"sweep: {runs}, which together cost at most {funds.text(funds.max_price * len(groups))}")
    most = funds.currency.estimate(highest * len(groups))
    return say(f"sweep: {runs}, which at today's prices together cost at most {most}")


def _affordable(place: Placement, seconds: int, funds: Funds) -> list[Offer]:
    offers = [it for it in place.offers if funds.max_price is None or place.bid(it, seconds) <= funds.max_price]
    return offers or place.offers


def _bids(place: Placement, seconds: int, funds: Funds) -> list[float]:
    return [place.bid(it, seconds) * (1 + (it["busy_percent"] or 0) / 100) for it in _affordable(place, seconds, funds)]


def _price_text(place: Placement, seconds: int, funds: Funds) -> str:
    if funds.is_free:
        return "it is free, because you have no balance"
    bids = _bids(place, seconds, funds)
    if not max(bids):
        return "it is free at today's prices"
    prices = sorted(map(place.hourly_price, _affordable(place, seconds, funds)))
    hourly = " to ".join(dict.fromkeys(map(funds.currency.estimate, [prices[0], prices[-1]])))
    if funds.max_price is not None and funds.max_price <= max(bids):
        return f"{hourly} an hour, and at most {funds.text(funds.max_price)}"
    return f"{hourly} an hour, and at today's prices at most {funds.currency.estimate(max(bids))}"
