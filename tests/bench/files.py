"""Measures files on three nodes and a worker on this machine: one large file, many small ones, and directories.

    python3 tests/bench/files.py [--mib 1024] [--files 100000] [--entries 10000] [large] [small] [directory]

The programs are those in CIRO_BIN_DIR, by default target/debug.
"""
import argparse
import concurrent.futures
import hashlib
import http.client
import json
import os
import pathlib
import subprocess
import tempfile
import threading
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
BIN = os.environ.get('CIRO_BIN_DIR', f'{ROOT}/target/debug')
TYPES = '''
[jobs.size]
command = ["wc", "-c"]
[jobs.change]
command = ["tail", "-c", "+2"]
[jobs.copy]
command = ["cp", "-R", "{files}/.", "{outputs}"]
'''
CLIENTS = 32


def devnet(*arguments):
    return subprocess.run([f'{ROOT}/scripts/devnet.sh', *arguments], check=True, stdout=subprocess.PIPE).stdout


def timed(work):
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def memory(pid):
    """In MiB, without the pages of the program's file."""
    lines = pathlib.Path(f'/proc/{pid}/status').read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith('RssAnon')) / 1024


class Network:
    def __init__(self):
        self.nodes = json.loads(devnet('status', '--json'))['nodes']
        self.api = next(node['api'] for node in self.nodes if node['role'] == 'follower')
        self.pids = [node['pid'] for node in self.nodes]
        self.connections, self.command_memory = threading.local(), 0

    def call(self, method, path, body=None):
        if not hasattr(self.connections, 'own') or time.monotonic() - self.connections.used > 2:
            self.connections.own = http.client.HTTPConnection(self.api.removeprefix('http://'))
        self.connections.used = time.monotonic()
        self.connections.own.request(method, path, body, {'Content-Type': 'application/json'})
        answer = self.connections.own.getresponse()
        text = answer.read()
        assert answer.status < 300, text
        return json.loads(text)

    def command(self, *arguments):
        """Seconds that the command line took."""
        begun = time.monotonic()
        process = subprocess.Popen([f'{BIN}/ciro-coordinator', '--node', self.api, *arguments], stdout=subprocess.DEVNULL)
        while process.poll() is None:
            self.command_memory = max(self.command_memory, memory(process.pid))
            time.sleep(0.01)
        assert process.returncode == 0, arguments
        return time.monotonic() - begun


def watch(network, stop):
    """Submits small jobs until it is stopped. Returns their latencies, and the most that a process grew."""
    before, grown, latencies = [memory(pid) for pid in network.pids], 0, []
    job = json.dumps({'type': 'noop', 'payload': ''})
    while not stop.wait(0.1):
        latencies.append(timed(lambda: network.call('POST', '/jobs', job)))
        grown = max(grown, *(memory(pid) - was for pid, was in zip(network.pids, before)))
    return sorted(latencies), grown


def large(network, sizes):
    subprocess.run(f'head -c {sizes.mib}M /dev/urandom >in && sync in', shell=True, check=True)
    one_copy = timed(lambda: subprocess.run('sha256sum in >/dev/null && cp in c && sync c && rm c', shell=True, check=True))
    term, stop = network.call('GET', '/status')['term'], threading.Event()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        watched = pool.submit(watch, network, stop)
        try:
            legs = [('to the nodes', 3, network.command('file', 'put', 'in'))]
            legs.append(('to the worker', 1, network.command('job', 'run', '--type', 'size', 'in')))
            legs.append(('from the worker to the nodes', 3, network.command('job', 'submit', '--wait', '--type', 'change', 'in')))
            output = subprocess.check_output('tail -c +2 in | sha256sum', shell=True, text=True)[:64]
            legs.append(('to the client', 1, network.command('file', 'get', output, '--output', 'out')))
        finally:
            stop.set()
    for name, copies, seconds in legs:
        print(f'{sizes.mib} MiB {name}: {seconds:.1f} s, {copies * one_copy / seconds:.2f} times the speed of {copies} × sha256sum and cp')
    latencies, grown = watched.result()
    print(f'most growth of a node or the worker: {grown:.0f} MiB; memory of the command line: {network.command_memory:.0f} MiB')
    print(f'p99 of {len(latencies)} other submits: {latencies[len(latencies) * 99 // 100] * 1000:.0f} ms')
    print(f'elections: {network.call("GET", "/status")["term"] - term}')


def small(network, sizes):
    def put(number):
        content = number.to_bytes(8) * 128
        network.call('PUT', f'/files/{hashlib.sha256(content).hexdigest()}', content)

    tenth = sizes.files // 10
    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        for part in range(10):
            before = memory(network.pids[0])
            seconds = timed(lambda: list(pool.map(put, range(part * tenth, (part + 1) * tenth))))
            grown = (memory(network.pids[0]) - before) * 1024 / tenth
            print(f'files of 1 KiB, up to {(part + 1) * tenth}: {seconds * 1000 / tenth:.2f} ms and {grown:.1f} KiB each')


def directory(network, sizes):
    for count in [sizes.entries // 10, sizes.entries]:
        tree, network.command_memory = pathlib.Path(f'tree-{count}'), 0
        tree.mkdir()
        for number in range(count):
            (tree / str(number)).write_bytes(os.urandom(1024))
        seconds = network.command('job', 'run', '--type', 'copy', '--attach', f'tree={tree}', '--output-dir', f'out-{count}')
        subprocess.run(['diff', '-r', tree, f'out-{count}/tree'], check=True)
        print(f'a directory of {count} there and back: {seconds * 1000 / count:.2f} ms each; '
              f'the command line has {network.command_memory:.0f} MiB')


def measure(arguments):
    network = Network()
    pathlib.Path('worker.toml').write_text(TYPES)
    flags = [word for node in network.nodes for word in ('--coordinator', node['p2p'])]
    flags += ['--network', 'ciro-devnet', '--config', 'worker.toml', '--data-dir', 'worker', '--noop']
    with subprocess.Popen([f'{BIN}/ciro-worker', *flags], stderr=subprocess.DEVNULL) as worker:
        try:
            network.pids.append(worker.pid)
            network.command('job', 'run', '--type', 'size', 'worker.toml')
            for part in arguments.parts or PARTS:
                PARTS[part](network, arguments)
        finally:
            worker.terminate()


PARTS = {'large': large, 'directory': directory, 'small': small}

if __name__ == '__main__':
    parser = argparse.ArgumentParser(usage=__doc__)
    for option, default in [('--mib', 1024), ('--files', 100_000), ('--entries', 10_000)]:
        parser.add_argument(option, type=int, default=default)
    parser.add_argument('parts', nargs='*')
    arguments = parser.parse_args()
    if not set(arguments.parts) <= set(PARTS):
        parser.error(f'the parts are: {", ".join(PARTS)}')
    (ROOT / 'run').mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=ROOT / 'run') as work:
        os.chdir(work)
        os.environ.update(CIRO_BIN_DIR=BIN, CIRO_DEVNET_DIR=f'{work}/net', CIRO__FILES__MAX_FILES=str(2 * arguments.files))
        try:
            devnet('up', '3', '--workers', '0', '--kafka', 'none')
            measure(arguments)
        finally:
            devnet('down')
