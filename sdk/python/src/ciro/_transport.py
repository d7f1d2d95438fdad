"""Requests to a cluster: fail-over between nodes, retries and the session.

Invariants

* Every request may be repeated: submissions have idempotency keys. Only `forward` passes on those of a browser, and
  has rules of its own.
* A request ends only by a refusal, or when no node has served it for `patience` seconds. Waiting for room in the
  cluster does not count.
* No answer is older than a write that was answered before its request.
* `close` ends every request, and every read of an answer's body.
"""

import asyncio
import contextlib
import functools
import io
import json
import logging
import os
import random
import re
import time
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any
from urllib.parse import urlsplit

import aiohttp

from ._errors import ApiError, CiroError, Unreachable, VerificationError
from ._frozen import FreezeWatch
from ._identity import MOVED
from ._login import Login
from ._members import HEADER as MEMBERS
from ._members import Members
from ._settings import Cluster, Node, node_at

log = logging.getLogger("ciro")

# A connection that broke, or was silent for too long.
BROKEN = (aiohttp.ClientError, asyncio.TimeoutError)

# Failures before the first byte of a request.
_NOT_SENT = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, VerificationError)

# Refusals that pass by themselves.
NO_ROOM = frozenset({"backlog_full", "client_backlog_full", "overloaded", "rate_limited"})

# Nodes send a sign of life at least every 20 seconds.
_SILENCE_SECS = 45
_CONNECT_SECS = 15

# The slowest link that is supported, in bytes per second.
_RATE_MIN = 16_000

# A cluster that has never answered is probably named wrongly.
_FIRST_PATIENCE_SECS = 2

# A person waits for a WebSocket.
_SOCKET_PATIENCE_SECS = 30

# The time for the answer to a probe, while another node is still to be tried.
_PROBE_SECS = 5

# For requests that are answered at once. Those that wait have their own connections, so they hold up no other.
_CONNECTIONS_MAX = 80

# Takes a successful answer, returns the part of its body that has the JSON, and closes the answer later.
Reader = Callable[[aiohttp.ClientResponse], Awaitable[bytes]]


class Transport:
    def __init__(self, cluster: Cluster, patience: float) -> None:
        self.patience = patience
        self._invitation, self._logging_in = cluster.invitation, asyncio.Lock()
        self._nodes, self._members = cluster.nodes, cluster.members
        self._current = self._place_of(cluster.members.first if cluster.members else None)
        # By whether their requests wait.
        self._pools: dict[bool, aiohttp.ClientSession] = {}
        self._responses: weakref.WeakSet[aiohttp.ClientResponse] = weakref.WeakSet()
        self._freezes = FreezeWatch(self._probe)
        self._is_closed = self._has_answered = False
        # When a node has last answered without an error of its own.
        self.served_at: float | None = None
        self._session, self._session_index = "", -1
        self._warnings: set[str] = set()
        self.has_warned_of_unused_time = False

    @property
    def node_name(self) -> str:
        """The node that gets the next request."""
        return self._nodes[self._current].name

    async def close(self) -> None:
        self._is_closed = True
        await self._freezes.close()
        # A pool closes its connections without waking those who read from them.
        for response in list(self._responses):
            response.close()
        for pool in self._pools.values():
            await pool.close()

    def _check_open(self) -> None:
        if self._is_closed:
            raise CiroError("closed", "the client is closed")

    async def call(
        self,
        method: str,
        path: str,
        query: Mapping[str, str | int] | None = None,
        *,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        patience: float | None = None,
        repeats_breaks: bool = True,
        read: Reader | None = None,
    ) -> Any:
        """Returns the answer's JSON. Without `repeats_breaks`, a broken connection raises Unreachable at once."""
        await self._log_in()
        return await self._repeat(method, path, query, body, headers or {}, patience, False, repeats_breaks, read)

    async def open(
        self, path: str, query: Mapping[str, str | int] | None = None, headers: Mapping[str, str] | None = None
    ) -> aiohttp.ClientResponse:
        """Returns an answer whose body is still to be read. The caller closes it."""
        await self._log_in()
        response: aiohttp.ClientResponse = await self._repeat("GET", path, query, None, headers or {}, None, True)
        return response

    async def forward(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        headers: Mapping[str, str],
        body: aiohttp.StreamReader | None,
        *,
        is_probe: bool = False,
    ) -> aiohttp.ClientResponse:
        """Returns a node's answer of any status, whose body is still to be read. The caller closes it.

        Each node is tried once, and a write that may have arrived is not repeated. A probe also turns from a node that
        is slow, or answers with an error of its own.
        """
        await self._log_in()
        untried = len(self._nodes)
        while True:
            untried -= 1
            node = self._nodes[self._current]
            token = node.token
            is_strict = is_probe and untried > 0
            try:
                sent = self._send(node, method, path, query, body, headers)
                response = await asyncio.wait_for(sent, _PROBE_SECS if is_strict else None)
            except (*BROKEN, VerificationError) as broken:
                self._give_up(node)
                was_not_sent = isinstance(broken, _NOT_SENT)
                if untried and (was_not_sent or method == "GET"):
                    continue
                if isinstance(broken, aiohttp.ClientConnectorCertificateError | VerificationError):
                    raise _distrust(node, broken) from None
                raise Unreachable("unreachable", _describe(node, broken)) from None
            if response.status == 401:
                node.renew_token()
            if node.token != token and body is None:
                untried += 1
            elif is_strict and response.status >= 500:
                self._give_up(node)
            else:
                return response
            response.close()

    @contextlib.asynccontextmanager
    async def web_socket(self, path: str) -> AsyncIterator["aiohttp.ClientWebSocketResponse[bool]"]:
        """Turns to the next node as `call` does, but only until the socket is open."""
        await self._log_in()
        retries = Retries(min(self.patience, _SOCKET_PATIENCE_SECS), len(self._nodes))
        limits = aiohttp.ClientTimeout(total=_SILENCE_SECS, sock_connect=_CONNECT_SECS)
        while True:
            node = self._nodes[self._current]
            refusals = functools.partial(_raise_refusal, node)
            async with aiohttp.ClientSession(timeout=limits, middlewares=[refusals]) as session:
                try:
                    socket = await self._upgrade(session, node, path)
                except CiroError as error:
                    if isinstance(error, ApiError) and error.status < 500:
                        raise
                    self._give_up(node)
                    await retries.pause(error)
                    continue
                async with socket:
                    yield socket
                return

    async def _upgrade(
        self, session: aiohttp.ClientSession, node: Node, path: str
    ) -> "aiohttp.ClientWebSocketResponse[bool]":
        headers = {"User-Agent": "ciro-python", "X-Ciro-Session": self._session}
        headers["Authorization"] = f"Bearer {node.token}" if node.token else ""
        try:
            return await session.ws_connect(
                node.url + path,
                headers={name: value for name, value in headers.items() if value},
                ssl=node.tls,
                proxy=_proxy(),
                timeout=aiohttp.ClientWSTimeout(ws_receive=2 * _SILENCE_SECS, ws_close=1),
            )
        except aiohttp.ClientConnectorCertificateError as wrong:
            raise _distrust(node, wrong) from None
        except BROKEN as broken:
            raise Unreachable("unreachable", _describe(node, broken)) from None

    def _give_up(self, node: Node) -> None:
        if self._members:
            self._members.has_failed = True
        self._turn_from(node)

    def leave(self, response: aiohttp.ClientResponse) -> None:
        """Turns to another node, because the body of this answer broke."""
        if str(response.url).startswith(f"{self._nodes[self._current].url}/"):
            self._turn_from(self._nodes[self._current])

    async def try_to_log_in(self) -> None:
        """Asks each node once, so that an invitation becomes the login even if no request follows.

        The first request tries again, and raises the error.
        """
        try:
            await self._log_in(patience=0)
        except (CiroError, OSError) as error:
            log.warning("the invitation has given no login: %s", error)

    async def _log_in(self, patience: float | None = None) -> None:
        """Exchanges the invitation for a token, before the first request."""
        async with self._logging_in:
            if not (invitation := self._invitation):
                return
            body, headers = await asyncio.to_thread(invitation.request), {"Content-Type": "application/json"}
            token = (await self._repeat("POST", "/access/login", None, body, headers, patience, False))["token"]
            for node in self._nodes:
                node.token = token
            is_stored = await asyncio.to_thread(invitation.keep, token)
            self._members = self._members or Members(Login(invitation.urls, token), is_stored=is_stored)
            self._invitation = None

    def _place_of(self, name: str | None) -> int:
        return next((place for place, node in enumerate(self._nodes) if node.name == name), 0)

    def _follow(self, node: Node, listed: str | None) -> None:
        """Takes the members that a node has named."""
        if self._members and self._members.note_answer(node.name, listed):
            known, current = {it.name: it for it in self._nodes}, self._nodes[self._current]
            self._nodes = [known.get(url) or node_at(url, node.token, node.token_file) for url in self._members.urls()]
            self._current = self._place_of(current.name)

    def _turn_from(self, node: Node) -> None:
        if self._nodes[self._current] is node:
            self._current = (self._current + 1) % len(self._nodes)

    async def _repeat(
        self,
        method: str,
        path: str,
        query: Mapping[str, str | int] | None,
        body: bytes | None,
        headers: Mapping[str, str],
        patience: float | None,
        is_stream: bool,
        repeats_breaks: bool = True,
        read: Reader | None = None,
    ) -> Any:
        retries = Retries(self.patience if patience is None else patience, len(self._nodes))
        distrusted: set[str] = set()
        while True:
            node, retry_after = self._nodes[self._current], 0.0
            token = node.token
            try:
                response = await self._send(node, method, path, query, body, headers)
                if response.status < 300 and is_stream:
                    return response
                content = await (read if read and response.status < 300 else _read_all)(response)
                answer = _parse(node, response.status, content)
                if not isinstance(answer, CiroError):
                    return answer
                error, seconds = answer, response.headers.get("Retry-After", "")
                retry_after = float(seconds) if seconds.isdigit() else 0
            except (aiohttp.ClientConnectorCertificateError, VerificationError) as wrong:
                error = _distrust(node, wrong)
                distrusted.add(node.name)
                # Another server may have taken the address of one member.
                if not self._members or all(it.name in distrusted for it in self._nodes):
                    raise error from None
            except BROKEN as broken:
                self._check_open()
                advice = f"Check the network. {MOVED}" if self._members else _advice(node)
                error = Unreachable("unreachable", _describe(node, broken), advice)
                if not repeats_breaks:
                    raise error from None
            if error.code in NO_ROOM:
                await retries.wait_for_room(error, retry_after)
                continue
            if error.code.startswith("token_"):
                node.renew_token()
            if node.token == token:
                if isinstance(error, ApiError) and (error.status < 500 or error.code == "log_unreachable"):
                    raise error
                if self._members and not isinstance(error, ApiError):
                    self._members.has_failed = True
                self._turn_from(node)
                await retries.pause(error, retry_after, None if self._has_answered else _FIRST_PATIENCE_SECS)

    async def _send(
        self,
        node: Node,
        method: str,
        path: str,
        query: Mapping[str, str | int] | None,
        body: bytes | aiohttp.StreamReader | None,
        headers: Mapping[str, str],
    ) -> aiohttp.ClientResponse:
        self._check_open()
        pool = self._pool(_is_wait(path, query or {}, headers))
        headers = {"User-Agent": "ciro-python", **headers}
        if node.token:
            headers["Authorization"] = f"Bearer {node.token}"
        if self._members and self._members.are_wanted():
            headers[MEMBERS] = "list"
        if self._session:
            headers["X-Ciro-Session"] = self._session
        # The limit of silence begins only when the body is sent.
        size = len(body) if isinstance(body, bytes) else int(headers.get("Content-Length", 0))
        total = 2 * _SILENCE_SECS + size / _RATE_MIN if size else None
        request = pool.request(
            method,
            node.url + path,
            params=query,
            data=io.BytesIO(body) if body and isinstance(body, bytes) else body or None,
            middlewares=[_send_once] if body else None,
            headers=headers,
            skip_auto_headers=() if body else ("Content-Type",),
            ssl=node.tls,
            proxy=_proxy(),
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(total=total, sock_connect=_CONNECT_SECS, sock_read=_SILENCE_SECS),
        )
        response = await self._freezes.send(request, node, self._nodes)
        self._responses.add(response)
        if response.status < 500:
            self.served_at = time.monotonic()
        if self._is_closed:
            response.close()
        if (index := response.headers.get("X-Ciro-Applied-Index", "")).isdigit():
            self.note_session(response.headers.get("X-Ciro-Session", ""), int(index))
        if response.status < 300:
            self._follow(node, response.headers.get(MEMBERS))
        for warning in set(response.headers.getall("X-Ciro-Warning", [])) - self._warnings:
            self._warnings.add(warning)
            log.warning("%s", warning)
        return response

    def _pool(self, waits: bool) -> aiohttp.ClientSession:
        if waits not in self._pools:
            connector = aiohttp.TCPConnector(limit=0 if waits else _CONNECTIONS_MAX)
            self._pools[waits] = aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar())
        return self._pools[waits]

    async def _probe(self, node: Node, path: str) -> int | None:
        pool, limits = self._pool(waits=True), aiohttp.ClientTimeout(total=_SILENCE_SECS)
        with contextlib.suppress(*BROKEN, VerificationError):
            url = node.url + path
            async with pool.get(url, ssl=node.tls, proxy=_proxy(), allow_redirects=False, timeout=limits) as response:
                await response.read()
                return response.status
        return None

    def note_session(self, session: str, index: int) -> None:
        """Answers arrive in any order, so the session of the newest state is kept."""
        self._has_answered = True
        if index >= self._session_index:
            self._session, self._session_index = session, index


def _is_wait(path: str, query: Mapping[str, str | int], headers: Mapping[str, str]) -> bool:
    awaits_result = "await-result" in headers.get("Prefer", "")
    return path == "/events" or "wait" in query or query.get("follow") == "true" or awaits_result


async def _read_all(response: aiohttp.ClientResponse) -> bytes:
    async with response:
        return await response.read()


async def _send_once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Keeps aiohttp from repeating a PUT whose connection broke, since the node has kept a part of its body."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as broken:
        raise aiohttp.ClientConnectionError(str(broken)) from broken


async def _raise_refusal(
    node: Node, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Keeps aiohttp from following a redirect, and from dropping the body of a refusal."""
    response = await send(request)
    if response.status == 101:
        return response
    answer = _parse(node, response.status, await _read_all(response))
    hint = "A proxy must pass on WebSockets: in nginx, the headers Upgrade and Connection."
    raise answer if isinstance(answer, CiroError) else CiroError("unexpected_answer", "no WebSocket was opened", hint)


def _distrust(node: Node, wrong: aiohttp.ClientConnectorCertificateError | VerificationError) -> CiroError:
    if isinstance(wrong, VerificationError):
        return wrong
    hint = "Use an invitation, name the CA in SSL_CERT_FILE, or the node as https://PEER_ID@HOST:PORT."
    return VerificationError("untrusted_node", f"{node.url}: {wrong.certificate_error}", hint)


def _describe(node: Node, broken: Exception) -> str:
    """Leaves out the TLS settings, which aiohttp shows as a Python object."""
    reason = re.sub(r" ssl:(<.*?>|\w+)", "", str(broken))
    return f"{node.url}: {reason or 'no answer'}"


def _advice(node: Node) -> str:
    if urlsplit(node.url).port is None:
        return "Check CIRO_NODE. The URL has no port, and nodes listen on 8080 by default."
    return "Check CIRO_NODE. A node listens only on loopback until its configuration has api.bind."


def _proxy() -> str | None:
    url = os.environ.get("CIRO_PROXY")
    return f"http://{url}" if url and "://" not in url else url or None


def _parse(node: Node, status: int, body: bytes) -> Any:
    """The JSON of an answer, or its error."""
    try:
        answer = json.loads(body)
    except ValueError:
        answer = None
    if isinstance(answer, dict) and status < 300:
        return answer
    if isinstance(answer, dict) and "code" in answer:
        return ApiError.of(status, answer)
    detail = f"{node.url} answered with status {status}, and not as a node does"
    hint = (
        "Raise the proxy's limit: in nginx, client_max_body_size." if status == 413 else "Check CIRO_NODE and proxies."
    )
    return ApiError.of(status, {"code": "unexpected_answer", "detail": detail, "hint": hint})


class Retries:
    """The pauses between tries. Each of `nodes` is tried once without a pause."""

    def __init__(self, patience: float, nodes: int = 1) -> None:
        self._patience, self._nodes = patience, nodes
        self._failures, self._since = 0, time.monotonic()
        self._has_warned = False

    def note_progress(self) -> None:
        self._failures = 0

    async def pause(self, error: CiroError, retry_after: float = 0, patience: float | None = None) -> None:
        """Raises `error` if there was no progress for too long."""
        if not self._failures:
            self._since = time.monotonic()
        self._failures += 1
        log.debug("will be tried again: %s", error.detail)
        rounds, tried = divmod(self._failures, self._nodes)
        if tried:
            return
        if time.monotonic() - self._since >= min(self._patience, patience or self._patience):
            raise error
        if error.code == "output_unreachable":
            self._warn_once(f"waiting at most {self._patience:g} s for the worker with the output: {error.detail}")
        await asyncio.sleep(max(retry_after, min(0.05 * 2 ** min(rounds, 6), 2) * random.uniform(0.5, 1)))

    async def wait_for_room(self, error: CiroError, retry_after: float) -> None:
        if error.code.endswith("backlog_full"):
            self._warn_once(f"waiting for room in the cluster: {error.detail}")
        self.note_progress()
        await asyncio.sleep(max(retry_after, 0.1) * random.uniform(1, 1.5))

    def _warn_once(self, text: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning("%s", text)
