"""The headers of the archives that stand for directories. The client uses them too."""


def header(name: bytes, kind: bytes, mode: int, size: int, user: bytes = b"") -> bytes:
    """A header of GNU tar. `tarfile` pads names and checksums in another way than the command line."""
    long_name = b""
    if len(name) > 100:
        long_name = header(b"././@LongLink", b"L", 0o644, len(name) + 1) + name + bytes(512 - len(name) % 512)
    size_field = b"%011o\0" % size if size < 8**11 else b"\x80" + size.to_bytes(11, "big")
    before = name[:100].ljust(100, b"\0") + b"%07o\0%07o\0%07o\0%b%011o\0" % (mode, 0, 0, size_field, 0)
    after = (kind + bytes(100) + b"ustar  \0" + user).ljust(356, b"\0")
    return long_name + before + b"%07o\0" % sum(before + b" " * 8 + after) + after


# Workers and clients know such an archive by this entry.
FIRST_ENTRY = header(b".", b"5", 0o755, 0, user=b"ciro")
