"""Lets the calls of an executor wait for a cluster that is away, since their jobs continue and are billed."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from .._errors import CiroError, is_outage
from .._transport import Transport, log

T = TypeVar("T")

_PAUSE_SECS = 1


class Outages:
    def __init__(self, transport: Transport, describe_jobs: Callable[[], object]) -> None:
        self._transport, self._describe_jobs = transport, describe_jobs
        # A step has failed for the client's whole patience, and none has succeeded since.
        self.is_ongoing = False

    async def outlast(self, step: Callable[[], Awaitable[T]]) -> T:
        """Repeats the step until the cluster serves it. One that has never answered is probably named wrongly."""
        while True:
            try:
                result = await step()
            except CiroError as error:
                if not is_outage(error) or self._transport.served_at is None:
                    raise
                if not self.is_ongoing:
                    text = "the cluster does not serve requests (%s). The executor waits for it without a limit.\n%s"
                    log.warning(text, error.detail, self._describe_jobs())
                self.is_ongoing = True
            else:
                self.is_ongoing = False
                return result
            await asyncio.sleep(_PAUSE_SECS)
