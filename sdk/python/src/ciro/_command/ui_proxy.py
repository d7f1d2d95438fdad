"""Answers the browser of `ciro ui`: it passes requests to the nodes, with the login's token in place of the secret.

Invariants

* Without the secret, a caller gets only the web UI's own files and the API's manual, which have no data of the cluster.
* No page of another origin gets an answer, nor one under a host name that its owner could point to this machine.
* Only the listed headers pass, and bodies pass in parts.
"""

import re

import aiohttp
from aiohttp import web

from .._errors import CiroError
from .._transport import BROKEN, Transport
from . import ui_entry

# The port is not checked, because `ssh -L` may forward another one.
_HOST = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d+)?")
_PUBLIC = re.compile(r"/|/docs|/ui/[a-z-]+\.(js|css|svg)")

_REQUEST_HEADERS = (
    *("Accept", "Content-Length", "Content-Type", "Idempotency-Key", "Last-Event-ID", "Prefer"),
    *("If-None-Match", "If-Range", "Range", "X-Ciro-Deadline"),
)
_ANSWER_HEADERS = ("Accept-Ranges", "Cache-Control", "Content-Range", "Content-Type", "ETag", "Retry-After")
_OWN_HEADERS = {
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}
_POLICY = "Content-Security-Policy"
_RUN_AGAIN = "Run `ciro ui` again, and open its link."


class Proxy:
    def __init__(self, transport: Transport, entry: ui_entry.Entry) -> None:
        self._transport, self._entry = transport, entry

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        host = request.headers.get("Host", "")
        if not _HOST.fullmatch(host) or request.headers.get("Origin") not in (None, f"http://{host}"):
            return _problem(403, "cross_origin", "`ciro ui` answers only its own pages, at 127.0.0.1 or localhost")
        path = request.rel_url.raw_path
        if request.method == "GET" and path in ui_entry.FILES:
            text, media = ui_entry.FILES[path]
            return web.Response(text=text, content_type=media, headers={**_OWN_HEADERS, _POLICY: ui_entry.POLICY})
        if request.method == "POST" and path == ui_entry.PATH:
            return self._enter(request)
        is_public = request.method == "GET" and _PUBLIC.fullmatch(path) and not request.body_exists
        if not is_public and not self._entry.has_secret(request):
            return _problem(401, "token_unknown", "this address takes only the link that `ciro ui` prints", _RUN_AGAIN)
        if not path.startswith("/"):
            return _problem(404, "unknown_route", "a path begins with a slash")
        return await self._forward(request, path)

    def _enter(self, request: web.BaseRequest) -> web.Response:
        if granted := self._entry.exchange(request):
            return web.json_response(granted, headers={**_OWN_HEADERS, "Cache-Control": "no-store"})
        return _problem(401, "token_unknown", "this link was used already, or is of an earlier `ciro ui`", _RUN_AGAIN)

    async def _forward(self, request: web.BaseRequest, path: str) -> web.StreamResponse:
        headers = {name: request.headers[name] for name in _REQUEST_HEADERS if name in request.headers}
        body = request.content if request.body_exists else None
        try:
            # Every page asks for the status each second, so that request finds a node that has stopped answering.
            is_probe = request.method == "GET" and path == "/status"
            answer = await self._transport.forward(
                request.method, path, request.query, headers, body, is_probe=is_probe
            )
        except CiroError as error:
            if not self._entry.has_secret(request):
                return _problem(502, "unreachable", "no node answers")
            return _problem(502, error.code, error.detail, error.hint)
        async with answer:
            return await self._relay(answer, request)

    async def _relay(self, answer: aiohttp.ClientResponse, request: web.BaseRequest) -> web.StreamResponse:
        response = web.StreamResponse(status=answer.status, headers=_headers_of(answer))
        try:
            await response.prepare(request)
            async for part in answer.content.iter_any():
                await response.write(part)
        except (*BROKEN, ConnectionError):
            # The browser must not take a part of the body for the whole.
            if request.transport:
                request.transport.abort()
        return response


def _headers_of(answer: aiohttp.ClientResponse) -> dict[str, str]:
    headers = {name: answer.headers[name] for name in _ANSWER_HEADERS if name in answer.headers}
    # A compressed body is passed on unpacked.
    if answer.content_length is not None and "Content-Encoding" not in answer.headers:
        headers["Content-Length"] = str(answer.content_length)
    # The node's policy names the other members, to which the page must not turn.
    if policy := answer.headers.get(_POLICY):
        headers[_POLICY] = re.sub(r"connect-src[^;]*", "connect-src 'self'", policy)
    return {**headers, **_OWN_HEADERS}


def _problem(status: int, code: str, detail: str, hint: str = "") -> web.Response:
    problem = {"status": status, "code": code, "detail": detail, "hint": hint}
    return web.json_response(problem, status=status, content_type="application/problem+json", headers=_OWN_HEADERS)
