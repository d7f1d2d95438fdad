"""Replays what a node of the oldest supported release has answered, and compares what the command line prints.

replay.py check PROGRAM                 PROGRAM must print what is recorded
replay.py record VERSION NODES PROGRAM  records the answers of the programs in the directory NODES
replay.py expect PROGRAM                records what PROGRAM prints, after a deliberate change

Each command runs three times: into a pipe, with --json, and on a terminal.
"""

import contextlib
import difflib
import fcntl
import gzip
import http.client
import http.server
import json
import os
import pty
import re
import shlex
import socket
import struct
import subprocess
import sys
import tempfile
import termios
import threading
import time
import zlib
from pathlib import Path

HERE = Path(__file__).parent
MODES = ["pipe", "json", "terminal"]
JOB_TYPES = '[jobs.cat]\ncommand = ["cat"]\n\n[jobs.fail]\ncommand = ["sh", "-c", "echo wrong >&2; exit 3"]\n'

# `NAME=` keeps the id that a command prints, for `{NAME}` in later ones.
COMMANDS = """
done=job submit --type cat --payload one --tag old --max-price 1000
both=job submit --type cat --payload two --tag old --redundancy 2
failed=job submit --type fail --payload x --tag bad --max-attempts 1
waiting=job submit --type unknown --payload x --tag later
job wait {done} {both}
job wait {failed}
job wait {waiting} --wait-timeout 0
job wait --tag old
job get {done}
job get {failed}
job get {waiting}
job list --state all
job summary
job summary --tag old
job explain {done}
job explain {both}
job explain {failed}
job explain {waiting}
job verify-award {done}
job verify-award {both}
job receipt {both}
verify receipt.json
job result {done}
job result --tag old --output-dir out
job logs {failed}
job watch {failed}
job cost --tag old
job cost --tag old --by-worker
job run --type cat --payload three
job submit --type cat --payload four --wait
job submit --type cat a b --tag files --wait --idempotency-key k
job submit --type cat a b c --tag files --update --wait
job submit --resume-from {done}
job rerun --worker {worker} --dry-run
job retry {failed}
job cancel-all --tag later --dry-run
job cancel {waiting}
worker list
worker get {worker}
share list
status
cluster list
cluster feature-level
file verify
""".strip().splitlines()


class Node(http.server.BaseHTTPRequestHandler):
    """Gives the recorded answers to a request in their order, and repeats the last. With `server.real`, it records."""

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = f"{self.command} {re.sub(r'timeout_secs=[0-9]+', '', self.path)} {zlib.crc32(body)}"
        recorded = self.server.answers.setdefault(request, [])
        if self.server.real and not self.path.startswith("/events"):
            recorded.append(self.ask_real_node(body))
            status, media, text = recorded[-1]
        elif recorded:
            status, media, text = recorded.pop(0) if len(recorded) > 1 else recorded[0]
        elif self.path.startswith("/jobs/keyed"):
            # One of the keys depends on the absolute path of a file, which differs in each run.
            status, media, text = 200, "application/json", json.dumps({"ids": [], "all_ids": [], "removed_ids": []})
        else:
            status, media, text = 404, "application/json", json.dumps({"detail": f"not recorded: {request}"})
        with contextlib.suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Type", media)
            self.end_headers()
            self.wfile.write(text.encode())

    do_GET = do_POST = do_DELETE = answer

    def ask_real_node(self, body):
        with contextlib.closing(http.client.HTTPConnection(self.server.real)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers) | {"Host": self.server.real})
            response = connection.getresponse()
            return response.status, response.getheader("Content-Type", ""), response.read().decode()

    def log_message(self, *_):
        pass


def run(program, line, mode, answers, files, real=None):
    """Returns the exit code and all that the command prints."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Node) as node, tempfile.TemporaryDirectory() as home:
        node.answers, node.real = answers, real
        threading.Thread(target=node.serve_forever, args=[0.01], daemon=True).start()
        for name, text in files.items():
            Path(home, name).write_text(text)
        command = [program, *shlex.split(line), *(["--json"] if mode == "json" else [])]
        env = {"HOME": home, "CIRO_NODE": f"http://127.0.0.1:{node.server_port}", "TERM": "dumb"}
        reader, writer = pty.openpty() if mode == "terminal" else os.pipe()
        if mode == "terminal":
            fcntl.ioctl(writer, termios.TIOCSWINSZ, struct.pack("4H", 50, 400, 0, 0))
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=writer, stderr=writer, cwd=home, env=env) as it:
            os.close(writer)
            printed = b""
            with open(reader, "rb", buffering=0) as stream, contextlib.suppress(OSError):
                while part := stream.read(1 << 16):
                    printed += part
        node.shutdown()
    text = printed.decode().replace(env["CIRO_NODE"], "NODE")
    # Ages change, and the widths of their columns with them.
    return it.returncode, re.sub(" +", " ", re.sub(r"\b\d+ (s|min|h|d)\b", "AGE", text)) if mode == "terminal" else text


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


@contextlib.contextmanager
def cluster(programs):
    """One node with two workers. Yields its address and the id of a worker."""
    api, mesh, node = f"127.0.0.1:{free_port()}", free_port(), f"{programs}/ciro-coordinator"
    with tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as running:
        env = {"HOME": home, "CIRO_NODE": f"http://{api}", "CIRO__API__BIND": api, "CIRO__NODE__DATA_DIR": "node"}
        env |= {"CIRO__NETWORK__P2P_PORT": str(mesh), "CIRO__NETWORK__LISTEN_ADDRESS": "127.0.0.1"}

        def ask(*arguments):
            return subprocess.run([node, *arguments], cwd=home, env=env, text=True, capture_output=True).stdout.strip()

        def start(*command, env):
            process = subprocess.Popen(command, cwd=home, env=env, stdout=subprocess.DEVNULL)
            running.enter_context(process)
            running.callback(process.kill)

        ask("generate-config", "test", "node.toml")
        address = f"/ip4/127.0.0.1/tcp/{mesh}/p2p/{ask('identity', '--data-dir', 'node')}"
        start(node, "start", "--config", "node.toml", env=env | {"RUST_LOG": "error"})
        Path(home, "worker.toml").write_text(JOB_TYPES)
        for name in "ab":
            flags = ["--network", "ciro-test", "--config", "worker.toml", "--data-dir", name, "--coordinator", address]
            start(f"{programs}/ciro-worker", *flags, env={"PATH": os.defpath, "HOME": home, "RUST_LOG": "error"})
        give_up = time.monotonic() + 60
        while len(workers := json.loads(ask("--json", "worker", "list") or "{}").get("workers", [])) < 2:
            assert time.monotonic() < give_up, "the workers do not register"
            time.sleep(0.2)
        yield api, workers[0]["id"]


def record(version, programs, program):
    cases, files = [], {"a": "1", "b": "2", "c": "3"}
    with cluster(programs) as (api, worker):
        ids = {"worker": worker}
        for command in COMMANDS:
            name, _, line = command.rpartition("=")
            line = line.format(**ids)
            for mode in MODES[:1] if name else MODES:
                answers = {}
                ids[name] = run(program, line, mode, answers, files, api)[1].strip()
                if line.startswith("job receipt") and mode == "pipe":
                    files["receipt.json"] = ids[name]
                # Other commands ask why a job waits only if they take long.
                is_asked = re.match("job (get|explain|verify-award)", line)
                answers = {request: it for request, it in answers.items() if is_asked or "/explain" not in request}
                cases.append({"line": line, "mode": mode, "answers": answers})
    expect(HERE / f"{version}.json.gz", {"files": files, "cases": cases}, program)


def replayed(program, recording):
    for case in recording["cases"]:
        answers = {request: list(it) for request, it in case["answers"].items()}
        code, text = run(program, case["line"], case["mode"], answers, recording["files"])
        yield case, f"{text}exit code {code}\n"


def expect(path, recording, program):
    for case, printed in replayed(program, recording):
        case["printed"] = printed
    path.write_bytes(gzip.compress(json.dumps(recording).encode(), mtime=0))


def recordings():
    return {path: json.loads(gzip.decompress(path.read_bytes())) for path in sorted(HERE.glob("*.json.gz"))}


def check(program):
    same = []
    for path, recording in recordings().items():
        for case, printed in replayed(program, recording):
            same.append(printed == case["printed"])
            title = f"{path.name}: {case['line']} ({case['mode']})"
            sys.stdout.writelines(
                difflib.unified_diff(case["printed"].splitlines(True), printed.splitlines(True), title)
            )
    print(f"{sum(same)} of {len(same)} commands print what is recorded")
    return bool(same) and all(same)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["check", program]:
            sys.exit(not check(os.path.abspath(program)))
        case ["record", version, programs, program]:
            record(version, os.path.abspath(programs), os.path.abspath(program))
        case ["expect", program]:
            for path, recording in recordings().items():
                expect(path, recording, os.path.abspath(program))
        case _:
            sys.exit(__doc__)
