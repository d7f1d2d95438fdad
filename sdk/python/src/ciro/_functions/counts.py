"""Tells how many calls each job has, for a client that has not submitted them.

The label `map_size` says it. Without the label only results do, and a failed or removed job has none.

Invariant: a number that neither a label nor the results prove is a lower bound, and comes with a warning.
"""

from collections.abc import Sequence

from .._errors import ApiError, JobFailed, VerificationError
from .._jobs import AsyncJob
from .._keyed import MapSize, find_map, size_in, submission_of
from .._tasks import in_order
from .._transport import log
from .options import FunctionOptions
from .outcomes import is_gone, outcomes_of


async def of_any_jobs(jobs: Sequence[AsyncJob], options: FunctionOptions) -> list[int]:
    """They have ended, and may belong to several maps."""
    known: dict[str, list[str]] = {}
    counts = [count async for count in in_order((_by_label(job, known) for job in jobs), 8)]
    if all(counts):
        return counts
    counts, _ = await _by_results(jobs, options, None)
    if not all(job._completed_at() for job in jobs):
        _warn_of_bound()
    return counts


async def of_unlabelled_map(jobs: Sequence[AsyncJob], options: FunctionOptions, total: int | None) -> list[int]:
    """`total` is the number of all calls, if a repeat tells it."""
    counts, is_exact = await _by_results(jobs, options, total)
    if not is_exact:
        _warn_of_bound()
    return counts


async def _by_label(job: AsyncJob, known: dict[str, list[str]]) -> int:
    """0 if it is unknown. `known` has the ids of the maps that were looked up."""
    submission = await submission_of(job._transport, job.id)
    if not (size := size_in(submission)):
        return 0
    if size.jobs == 1 or size.calls % size.per_job == 0:
        return min(size.calls, size.per_job)
    if (key := submission.get("map", "")) not in known:
        known[key] = (await find_map(job._transport, key)).ids
    return dict(zip(known[key], size.counts(), strict=False)).get(job.id, 0)


async def _by_results(jobs: Sequence[AsyncJob], options: FunctionOptions, total: int | None) -> tuple[list[int], bool]:
    """Also returns whether the numbers are exact. All jobs but the last have equally many calls."""
    others = len(jobs) - 1
    last, size = await _in_first_result(jobs[-1:], options), await _in_first_result(jobs[:-1], options)
    if total:
        # If no job has a result, each call has an error wherever the jobs begin.
        likely = size or ((total - last) // others if last and others else -(-total // len(jobs)))
        rest = total - likely * others
        if 0 < rest <= likely and last in (0, rest):
            return MapSize(total, likely).counts(), True
    is_exact = size == 1 or bool(last and (size or not others))
    return [max(size, last, 1)] * others + [last or 1], is_exact


async def _in_first_result(jobs: Sequence[AsyncJob], options: FunctionOptions) -> int:
    for job in jobs:
        try:
            return len(await outcomes_of(job, await job.result(), None, options, None))
        except (JobFailed, VerificationError, ApiError) as error:
            if isinstance(error, ApiError) and not is_gone(error):
                raise
    return 0


def _warn_of_bound() -> None:
    log.warning(
        "some of these jobs have no result, and do not tell how many calls they had. So errors may be missing, and "
        "later results may have wrong positions. The same map with its key returns each call at its position"
    )
