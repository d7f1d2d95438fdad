"""The nodes and the token, found as the command line finds them.

A stored token goes only to the nodes that it was stored with, to the members that they have named, and to a node that
proves one of their peer ids.
"""

import os
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from . import _text
from ._errors import CiroError
from ._identity import NodeCertificate
from ._login import Invitation, Login, has_invitation, invitation_in, stored_login
from ._members import Members
from ._urls import peer_id_in, split

DEFAULT_NODE = "http://127.0.0.1:8080"


@dataclass
class Node:
    # As it was named, with its peer id.
    name: str
    url: str
    tls: ssl.SSLContext | NodeCertificate | bool
    token: str | None = field(repr=False)
    token_file: Path | None

    def renew_token(self) -> None:
        """Reads the token's file again, which may have a rotated token."""
        if self.token_file and self.token_file.is_file():
            self.token = checked_token(_text.read(self.token_file, "invalid_token"))


@dataclass
class Cluster:
    nodes: list[Node]
    # Set if the nodes are those of a login.
    members: Members | None = None
    # It is still to be exchanged for the nodes' token.
    invitation: Invitation | None = None


def find_nodes(named: str | Sequence[str] | None, token: str | None) -> Cluster:
    named = named or os.environ.get("CIRO_NODE", "")
    if invitation := invitation_in(named):
        login = invitation.earlier_login()
        cluster = of_login(login, None) if login else Cluster([node_at(url, None) for url in invitation.urls])
        return Cluster(cluster.nodes, cluster.members, invitation)
    urls = [url.strip() for url in (named.split(",") if isinstance(named, str) else named) if url.strip()]
    token, token_file = _given_token(token)
    login = None if urls and token else stored_login()
    if login and not urls:
        return of_login(login, token or checked_token(login.token), token_file)
    nodes = [node_at(url, token, token_file) for url in urls or [DEFAULT_NODE]]
    if login:
        own = [*login.urls, *Members(login).urls()]
        addresses, peer_ids = {split(url)[0] for url in own}, {peer_id_in(url) for url in own} - {None}
        for node in nodes:
            if node.url in addresses or peer_id_in(node.name) in peer_ids:
                node.token = checked_token(login.token)
    return Cluster(nodes)


def of_login(login: Login, token: str | None, token_file: Path | None = None) -> Cluster:
    members = Members(login)
    return Cluster([node_at(url, token, token_file) for url in members.urls()], members)


def _given_token(token: str | None) -> tuple[str | None, Path | None]:
    token_file = None
    if not token and (path := os.environ.get("CIRO_TOKEN_FILE", "").strip()):
        if has_invitation(path):
            raise CiroError("invalid_token", "CIRO_TOKEN_FILE has an invitation", "Pass it to Client().")
        token_file = Path(path)
        token = _text.read(token_file, "invalid_token")
    token = token or os.environ.get("CIRO_TOKEN", "").strip()
    return checked_token(token) if token else None, token_file


def checked_token(text: str) -> str:
    token = text.strip().removeprefix("Bearer ")
    if not (token.startswith("ciro_t_") and token.isascii() and token.isprintable()):
        raise CiroError("invalid_token", "this is not a token", "A token is one line that begins with ciro_t_.")
    return token


def node_at(text: str, token: str | None, token_file: Path | None = None) -> Node:
    url, peer_id = split(text)
    if peer_id:
        return Node(text, url, NodeCertificate(peer_id), token, token_file)
    if url.startswith("http:"):
        return Node(text, url, True, token, token_file)
    tls = ssl.create_default_context()
    if certificate := os.environ.get("CIRO_CLIENT_CERTIFICATE"):
        tls.load_cert_chain(certificate)
    return Node(text, url, tls, token, token_file)
