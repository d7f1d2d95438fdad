"""The warnings that a client has given. Each subject gets one."""

from .._transport import log


class Warned:
    def __init__(self) -> None:
        self._subjects: set[str] = set()

    def once(self, subject: str, text: str) -> None:
        if subject not in self._subjects:
            self._subjects.add(subject)
            log.warning("%s", text)
