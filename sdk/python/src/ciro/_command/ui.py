"""`ciro ui`: serves the web UI on a loopback port, logged in, until Ctrl-C. `ui_proxy.py` answers the browser."""

import argparse
import asyncio
import logging
import os
import re
import signal
import sys
import threading
import urllib.parse
import webbrowser

from aiohttp import web
from aiohttp.http import HttpProcessingError

from .._errors import CiroError
from .._runs.sweeps import choose
from .._settings import find_nodes
from .._transport import Transport
from .ui_entry import Entry
from .ui_proxy import Proxy

_PATIENCE_SECS = 15
# Streams never end by themselves, so Ctrl-C hardly waits for open requests.
_SHUTDOWN_SECS = 0.1
_JOB_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", metavar="NAME|JOB_ID", help="the run, sweep or job whose page opens")
    parser.add_argument("--port", type=_port, default=0, help="the port on 127.0.0.1; by default a free one")


async def main(arguments: argparse.Namespace) -> int:
    transport = Transport(find_nodes(None, None), _PATIENCE_SECS)
    try:
        # A missing or revoked login is reported here, and not by a page.
        await transport.call("GET", "/access/me")
        page = await _page_of(transport, arguments.name) if arguments.name else "#/"
        await _serve(transport, Entry(page), arguments.port)
    finally:
        await transport.close()
    return 0


def _port(text: str) -> int:
    if not text.isdecimal() or int(text) > 65535:
        raise argparse.ArgumentTypeError("expected a number up to 65535")
    return int(text)


async def _page_of(transport: Transport, name: str) -> str:
    if _JOB_ID.fullmatch(name):
        return f"#/jobs/{(await transport.call('GET', f'/jobs/{name}'))['id']}"
    found = await choose(transport, name)
    return f"#/batches?tag={urllib.parse.quote(found.name, '')}" if found.is_sweep else f"#/jobs/{found.runs[0].id}"


async def _serve(transport: Transport, entry: Entry, port: int) -> None:
    logging.getLogger("aiohttp.server").addFilter(_is_own_fault)
    server = web.Server(Proxy(transport, entry).answer, handler_cancellation=True, access_log=None)
    runner = web.ServerRunner(server, shutdown_timeout=_SHUTDOWN_SECS)
    await runner.setup()
    # Ctrl-C is the usual end. As an exception, it would strike whichever request is being answered.
    loop, has_ended = asyncio.get_running_loop(), asyncio.Event()
    usual = signal.signal(signal.SIGINT, lambda *_: loop.call_soon_threadsafe(has_ended.set))
    try:
        port = await _listen(runner, port)
        _announce(entry, port)
        await has_ended.wait()
    finally:
        signal.signal(signal.SIGINT, usual)
        await runner.cleanup()


def _is_own_fault(record: logging.LogRecord) -> bool:
    """Anybody can send a malformed request to the port, and must not write to the terminal in that way."""
    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))


async def _listen(runner: web.ServerRunner, port: int) -> int:
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
    except OSError as error:
        detail = f"cannot listen on port {port}: {os.strerror(error.errno or 0)}"
        raise CiroError("port_unavailable", detail, "Name another one, or leave out --port.") from None
    return int(runner.addresses[0][1])


def _announce(entry: Entry, port: int) -> None:
    print(entry.new_url(port), flush=True)
    print("This link logs one browser in. The web UI works until you press Ctrl-C.", file=sys.stderr)
    if _has_browser():
        # Some browsers return only when their window is closed.
        url = entry.new_url(port, is_visible_to_others=True)
        threading.Thread(target=webbrowser.open, args=[url], daemon=True).start()
    else:
        print(f"From another machine, first run: ssh -L {port}:127.0.0.1:{port} THIS_MACHINE", file=sys.stderr)


def _has_browser() -> bool:
    """Without a display, Python would start a text browser in this terminal."""
    if os.environ.get("BROWSER"):
        return True
    has_display = sys.platform in ("darwin", "win32") or any(map(os.environ.get, ["DISPLAY", "WAYLAND_DISPLAY"]))
    return has_display and "SSH_CONNECTION" not in os.environ
