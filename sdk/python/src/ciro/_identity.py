"""Peer ids, which are ed25519 keys, and the signatures that the package checks with them."""

import asyncio
import functools

import aiohttp
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from ._errors import VerificationError

MOVED = (
    "If the cluster has moved or was restored, run `ciro-coordinator move ADDRESS...` or `ciro move ADDRESS...` "
    "with the addresses from its administrator, who gets them from `cluster address`."
)

_BASE58 = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"

# A peer id is this multihash header and the key.
_PEER_ID_HEADER = bytes.fromhex("002408011220")

# The extension of a node's certificate. It ends with the node's signature of the certificate's key.
_SIGNED_KEY = x509.ObjectIdentifier("1.3.6.1.4.1.53594.1.1")


def from_base58(text: str) -> bytes:
    """Leaves out leading zeros. Raises ValueError for a character that is no digit."""
    number = 0
    for digit in text:
        number = number * 58 + _BASE58.index(digit)
    return number.to_bytes((number.bit_length() + 7) // 8, "big")


def peer_id_of(key: bytes) -> str:
    number, digits = int.from_bytes(_PEER_ID_HEADER + key, "big"), ""
    while number:
        number, digit = divmod(number, 58)
        digits = _BASE58[digit] + digits
    return f"1{digits}"


@functools.lru_cache(maxsize=4096)
def key_of(peer_id: str) -> Ed25519PublicKey:
    """Raises ValueError unless the text is a peer id."""
    number = int.from_bytes(from_base58(peer_id), "big")
    if number >> 256 != int.from_bytes(_PEER_ID_HEADER, "big"):
        raise ValueError(f"{peer_id!r} is not a peer id")
    return Ed25519PublicKey.from_public_bytes(number.to_bytes(38, "big")[6:])


def has_signed(peer_id: str, message: bytes, signature: bytes) -> bool:
    try:
        key_of(peer_id).verify(signature, message)
    except (InvalidSignature, ValueError):
        return False
    return True


class NodeCertificate(aiohttp.Fingerprint):
    """Accepts only a certificate that this node has made. aiohttp calls `check` before it sends a request."""

    def __init__(self, peer_id: str) -> None:
        super().__init__(bytes(32))
        self._peer_id = peer_id

    def check(self, transport: asyncio.Transport) -> None:
        certificate = x509.load_der_x509_certificate(transport.get_extra_info("ssl_object").getpeercert(True))
        key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        signatures = [it.value.public_bytes()[-64:] for it in certificate.extensions if it.oid == _SIGNED_KEY]
        if not any(has_signed(self._peer_id, b"libp2p-tls-handshake:" + key, it) for it in signatures):
            transport.abort()
            hint = f"Nothing was sent to it. {MOVED}"
            raise VerificationError("wrong_node", f"the node's certificate is not that of {self._peer_id}", hint)
