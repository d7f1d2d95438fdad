"""The proxy through which a lab's PCs and laptops reach the internet. It also plays the public index `index.test`."""

import contextlib
import functools
import http.server
import select
import socket
import threading
import urllib.parse

INDEX = "http://index.test"
# The tools of workers, and the packages of conda-forge, come from these.
TUNNELLED = ("files.pythonhosted.org", "pypi.org", "conda.anaconda.org")


class Handler(http.server.SimpleHTTPRequestHandler):
    def send_head(self):
        self.path = urllib.parse.urlsplit(self.path).path
        if self.command == "GET" and self.path.endswith((".whl", ".tar.gz")) and not self.is_of_a_laptop():
            self.server.fetched.append(self.path.rpartition("/")[2])
            if not self.server.before_download():
                return self.send_error(404)
        if self.path.startswith("/private/") and "Authorization" not in self.headers:
            return self.send_error(401)
        return super().send_head()

    def is_of_a_laptop(self):
        return self.connection.getsockname()[0] == "127.0.0.1"

    def do_CONNECT(self):
        host, port = self.path.split(":")
        if host not in TUNNELLED:
            return self.send_error(403)
        with socket.create_connection((host, int(port))) as far, contextlib.suppress(OSError):
            self.send_response(200)
            self.end_headers()
            ends = {self.connection: far, far: self.connection}
            while data := (ready := select.select(ends, [], [])[0][0]).recv(1 << 20):
                if self.is_of_a_laptop():
                    self.server.carry_for_laptop("down" if ready is far else "up", data)
                ends[ready].sendall(data)

    def log_message(self, *_):
        pass


def own_address():
    """One that a sandbox reaches. Connecting a datagram socket sends nothing."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect(("192.0.2.1", 9))
        return probe.getsockname()[0]


@contextlib.contextmanager
def lab_proxy(directory):
    """`fetched` has the packages that PCs have asked for, and `before_download` says whether they get one."""
    with http.server.ThreadingHTTPServer(("", 0), functools.partial(Handler, directory=directory)) as server:
        server.fetched, server.before_download = [], lambda: True
        server.carry_for_laptop = lambda direction, data: None
        server.for_pcs = f"http://{own_address()}:{server.server_port}"
        server.for_laptops = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server
        finally:
            server.shutdown()
