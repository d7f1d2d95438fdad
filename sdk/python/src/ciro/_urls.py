"""URLs of nodes as people type them."""

from urllib.parse import urlsplit

from ._errors import CiroError
from ._identity import key_of
from ._login import has_invitation


def split(text: str) -> tuple[str, str | None]:
    """The URL without a peer id and a slash at its end, and the peer id."""
    hint = "Expected http://HOST:PORT, https://HOST:PORT or https://PEER_ID@HOST:PORT."
    if has_invitation(text) or text.startswith("ciro_t_"):
        raise CiroError("invalid_node", "a secret is in the place of a node's URL", hint)
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        is_valid = url.scheme in ("http", "https") and url.hostname and url.port != 0 and not url.password
        if is_valid and (not url.username or (url.scheme == "https" and key_of(url.username))):
            return f"{url.scheme}://{url.netloc.rpartition('@')[2]}{url.path.rstrip('/')}", url.username
    except ValueError:
        pass
    raise CiroError("invalid_node", f"{text.rpartition('@')[2]!r} is not the URL of a node", hint)


def peer_id_in(url: str) -> str | None:
    return split(url)[1] or None
