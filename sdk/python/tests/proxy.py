"""A proxy in front of a real node, which breaks or changes what passes through it."""

import contextlib
import socket
import threading


class Proxy:
    """`up` and `down` get the bytes towards and from the node. They return what to pass on, or None to break."""

    def __init__(self, node, up=lambda data: data, down=lambda data: data):
        host, port = node.removeprefix("http://").split(":")
        self.node, self.up, self.down = (host, int(port)), up, down
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.sockets = [self.listener]

    def __enter__(self):
        self.accepting = threading.Thread(target=self.accept, daemon=True)
        self.accepting.start()
        return self

    def __exit__(self, *_):
        shut(self.listener)
        self.accepting.join()
        for one in self.sockets:
            shut(one)
            one.close()

    def break_all(self):
        for one in self.sockets[1:]:
            shut(one)

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                self.sockets.append(client := self.listener.accept()[0])
                try:
                    self.sockets.append(node := socket.create_connection(self.node))
                except ConnectionError:
                    shut(client)
                    continue
                for ends in [(client, node, self.up), (node, client, self.down)]:
                    threading.Thread(target=copy, args=ends, daemon=True).start()


def copy(source, target, change):
    with contextlib.suppress(OSError):
        while (data := source.recv(1 << 16)) and (data := change(data)) is not None:
            target.sendall(data)
    shut(source)
    shut(target)


def shut(one):
    with contextlib.suppress(OSError):
        one.shutdown(socket.SHUT_RDWR)


class BreakEvery:
    """Breaks the connection after each so many bytes, and counts them."""

    def __init__(self, size):
        self.size, self.total, self.breaks = size, 0, 0

    def __call__(self, data):
        self.total += len(data)
        if self.total // self.size == self.breaks:
            return data
        self.breaks += 1
        return None
