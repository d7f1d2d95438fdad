"""The nodes and the token, found as the command line finds them.

A stored token goes only to the nodes that it was stored with.
"""

import os
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from ._errors import CiroError
from ._identity import NodeCertificate, key_of
from ._login import Invitation, invitation_in, stored_login

_DEFAULT_NODE = "http://127.0.0.1:8080"


@dataclass
class Node:
    url: str
    tls: ssl.SSLContext | NodeCertificate | bool
    token: str | None = field(repr=False)
    token_file: Path | None

    def renew_token(self) -> None:
        """Reads the token's file again, which may have a rotated token."""
        if self.token_file and self.token_file.is_file():
            self.token = _token(self.token_file.read_text(encoding="utf-8-sig"))


def find_nodes(named: str | Sequence[str] | None, token: str | None) -> tuple[list[Node], Invitation | None]:
    """The nodes, and the invitation that gives their token, if one was named."""
    named = named or os.environ.get("CIRO_NODE", "")
    if invitation := invitation_in(named):
        return [_node(url, None, None) for url in invitation.urls], invitation
    urls = [url.strip() for url in (named.split(",") if isinstance(named, str) else named) if url.strip()]
    token_file = None
    if not token and (path := os.environ.get("CIRO_TOKEN_FILE", "").strip()):
        token_file = Path(path)
        token = token_file.read_text(encoding="utf-8-sig")
    token = token or os.environ.get("CIRO_TOKEN", "").strip()
    login = None if urls and token else stored_login()
    urls = urls or (login.urls if login else [_DEFAULT_NODE])
    nodes = [_node(url, _token(token) if token else None, token_file) for url in urls]
    for node in nodes:
        if not token and login and node.url in [_split(url)[0] for url in login.urls]:
            node.token = _token(login.token)
    return nodes, None


def _token(text: str) -> str:
    token = text.strip().removeprefix("Bearer ")
    if not (token.startswith("ciro_t_") and token.isascii() and token.isprintable()):
        raise CiroError("invalid_token", "this is not a token", "A token is one line that begins with ciro_t_.")
    return token


def _split(text: str) -> tuple[str, str | None]:
    """The URL without a peer id and a slash at its end, and the peer id."""
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        is_valid = url.scheme in ("http", "https") and url.hostname and url.port != 0 and not url.password
        if is_valid and (not url.username or (url.scheme == "https" and key_of(url.username))):
            return f"{url.scheme}://{url.netloc.rpartition('@')[2]}{url.path.rstrip('/')}", url.username
    except ValueError:
        pass
    hint = "Expected http://HOST:PORT, https://HOST:PORT or https://PEER_ID@HOST:PORT."
    raise CiroError("invalid_node", f"{text.rpartition('@')[2]!r} is not the URL of a node", hint)


def _node(text: str, token: str | None, token_file: Path | None) -> Node:
    url, peer_id = _split(text)
    if peer_id:
        return Node(url, NodeCertificate(peer_id), token, token_file)
    if url.startswith("http:"):
        return Node(url, True, token, token_file)
    tls = ssl.create_default_context()
    if certificate := os.environ.get("CIRO_CLIENT_CERTIFICATE"):
        tls.load_cert_chain(certificate)
    return Node(url, tls, token, token_file)
