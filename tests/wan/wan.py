"""A small internet in network namespaces, for tests of nodes and workers. Needs root, `ip` and a C compiler.

Each host has a namespace with one TUN device. wan_router.c moves the packets between them. No namespace has a
default route or a link to this machine's network. NAT needs `nft` and `conntrack`. `CIRO_BIN_DIR` names the programs, and
`WAN_LOGS` a directory that keeps their logs.
"""
import atexit
import base64
import contextlib
import ctypes
import fcntl
import functools
import http.client
import itertools
import json
import mmap
import os
import secrets
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time

HERE = os.path.dirname(os.path.abspath(__file__))
LIBC = ctypes.CDLL(None, use_errno=True)
Row = ctypes.c_uint64 * 16
SERIAL = itertools.count()


def terminated(*_):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # `timeout` sends it twice, which would interrupt the clean-up
    sys.exit(143)


signal.signal(signal.SIGTERM, terminated)


class Table(ctypes.Structure):
    _fields_ = ([(name, Row * 16) for name in 'delay_us jitter_us loss_ppm'.split()]
                + [(name, Row) for name in 'up_kbit down_kbit queue_ms no_udp cut'.split()]
                + [(name, Row) for name in 'sent received packets sent_udp dropped unroutable'.split()]
                + [(name, ctypes.c_uint64) for name in 'delivered late'.split()])


@contextlib.contextmanager
def inside(space):
    """Moves the calling thread into a network namespace."""
    with open('/proc/thread-self/ns/net') as own, open('/run/netns/' + space) as other:
        if LIBC.setns(other.fileno(), 0):
            raise OSError(ctypes.get_errno(), 'setns')
        try:
            yield
        finally:
            LIBC.setns(own.fileno(), 0)


@functools.cache
def router():
    directory = tempfile.mkdtemp(prefix='wan-router-')
    atexit.register(shutil.rmtree, directory)
    subprocess.run(['cc', '-O1', '-Wall', '-Werror', '-o', directory + '/router', HERE + '/wan_router.c'], check=True)
    return directory + '/router'


def until(seconds, check, pause=0.2):
    """The first true result of `check`, or None after that time."""
    end = time.time() + seconds
    while not (result := check()):
        if time.time() > end:
            return None
        time.sleep(pause)
    return result


class World:
    def __init__(self, hosts, ipv6=False):
        self.count, self.ipv6, self.keep = hosts, ipv6, os.environ.get('WAN_LOGS')
        self.prefix = f'wan-{os.getpid()}-{next(SERIAL)}'
        self.spaces, self.processes, self.inner, self.secret = [], [], {}, secrets.token_hex(32)

    def __enter__(self):
        self.dir = tempfile.mkdtemp(prefix='wan-', dir='/dev/shm')  # in memory: the disk is not under test
        try:
            self.open()
        except BaseException:
            self.__exit__()
            raise
        return self

    def open(self):
        with open(self.dir + '/table', 'w+b') as file:
            file.truncate(ctypes.sizeof(Table))
            self.table = Table.from_buffer(mmap.mmap(file.fileno(), 0))
        tuns = []
        for n in range(self.count):
            with inside(self.add_space(f'{self.prefix}-{n}')):
                tuns.append(os.open('/dev/net/tun', os.O_RDWR | os.O_NONBLOCK))
                fcntl.ioctl(tuns[-1], 0x400454CA, struct.pack('16sH22x', b'wan', 0x1001))  # TUNSETIFF, no header
            routes = ['2001:db8::/32'] if self.ipv6 else ['198.18.0.0/15', '10.0.0.0/8']
            self.ip(self.outer(n), 'link set wan txqueuelen 4000 up', f'address add {self.address(n)} dev wan',
                    *[f'route add {route} dev wan' for route in routes])
            self.table.queue_ms[n] = 200
        self.processes.append(subprocess.Popen([router(), self.dir + '/table', *map(str, tuns)], pass_fds=tuns,
                                               stdin=subprocess.PIPE, start_new_session=True))
        for tun in tuns:
            os.close(tun)

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()
        for space in self.spaces:  # what is left in them are the jobs of killed workers
            for pid in subprocess.run(['ip', 'netns', 'pids', space], capture_output=True, text=True).stdout.split():
                if int(pid) != os.getpid():
                    with contextlib.suppress(OSError):
                        os.kill(int(pid), signal.SIGKILL)
            subprocess.run(['ip', 'netns', 'delete', space])
        if self.keep:
            os.makedirs(self.keep, exist_ok=True)
            for name in os.listdir(self.dir):
                if name.endswith('.log'):
                    shutil.copy(f'{self.dir}/{name}', self.keep)
        shutil.rmtree(self.dir, ignore_errors=True)

    def add_space(self, name):
        subprocess.run(['ip', 'netns', 'add', name], check=True)
        self.spaces.append(name)
        self.ip(name, 'link set lo up')
        return name

    def ip(self, space, *commands):
        subprocess.run(['ip', '-n', space, '-batch', '-'], input='\n'.join(commands) + '\n', text=True, check=True)

    def outer(self, n):
        return f'{self.prefix}-{n}'

    def space(self, n):
        return self.inner.get(n, self.outer(n))

    def address(self, n):
        return f'2001:db8:{n:x}::1' if self.ipv6 else f'198.18.{n}.1'

    def path(self, a, b, rtt_ms, jitter_ms=0, loss_percent=0):
        """Jitter (plus or minus) and loss apply to each direction."""
        for x, y in (a, b), (b, a):
            self.table.delay_us[x][y] = int(rtt_ms * 500)
            self.table.jitter_us[x][y] = int(min(jitter_ms, rtt_ms / 2) * 1000)
            self.table.loss_ppm[x][y] = int(loss_percent * 10000)

    def home(self, n, one_to_one=False):
        """Puts host n behind NAT: its programs get a private address, and its public one goes to a router."""
        outer, gateway, private = self.outer(n), f'10.0.{n}.1', f'10.0.{n}.2'
        self.inner[n] = inner = self.add_space(outer + '-in')
        self.ip(outer, f'link add lan type veth peer eth0 netns {inner}', f'address add {gateway}/24 dev lan',
                'link set lan up')
        self.ip(inner, f'address add {private}/24 dev eth0', 'link set eth0 up',
                f'route add 198.18.0.0/15 via {gateway}', f'route add 10.0.0.0/8 via {gateway}')
        with inside(outer), open('/proc/sys/net/ipv4/ip_forward', 'w') as file:
            file.write('1')
        inbound = f'iifname wan dnat to {private};' if one_to_one else ''
        rules = f'''table ip nat {{
            chain out {{ type nat hook postrouting priority 100; oifname wan masquerade {'' if one_to_one else 'random'}; }}
            chain in {{ type nat hook prerouting priority -100; {inbound} }}
            chain own {{ type filter hook input priority 0; iifname wan drop; }}
        }}'''
        subprocess.run(['ip', 'netns', 'exec', outer, 'nft', '-f', '-'], input=rules, text=True, check=True)

    def forget_mappings(self, n):
        """The router of a host behind NAT forgets its connections."""
        subprocess.run(['ip', 'netns', 'exec', self.outer(n), 'conntrack', '--flush'], check=True, capture_output=True)

    def change_address(self, n):
        """A host behind NAT gets another private address."""
        self.ip(self.inner[n], f'address delete 10.0.{n}.2/24 dev eth0', f'address add 10.0.{n}.3/24 dev eth0',
                f'route add 198.18.0.0/15 via 10.0.{n}.1')

    def start(self, n, name, program, *arguments, env={}):
        clean = {key: value for key, value in os.environ.items() if not key.startswith('CIRO')}
        command = ['ip', 'netns', 'exec', self.space(n), os.path.join(os.environ['CIRO_BIN_DIR'], program), *arguments]
        with open(f'{self.dir}/{name}.log', 'a') as log:
            self.processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                                   cwd=self.dir, env={**clean, **env}, start_new_session=True))
        return self.processes[-1]

    def node(self, n, peers, *settings, env={}):
        """A production node as in "Three servers" of the guide, but it needs no token and no invitation."""
        base = ['environment=production', 'cluster.tokens=optional', 'cluster.closed=false', 'logging.level=info',
                f'node.data_dir={self.dir}/node-{n}']
        if len(peers) > 1:
            base += ['cluster.peers=' + ','.join(map(self.address, peers)), f'cluster.expect={len(peers)}']
            env = {**env, 'CIRO__CLUSTER__SECRET': self.secret}
        flags = [word for setting in [*base, *settings] for word in ('--set', setting)]
        return self.start(n, f'node-{n}', 'ciro-coordinator', 'start', *flags, env=env)

    def worker(self, n, coordinators, *arguments, name=None, env={}):
        name = name or f'worker-{n}'
        flags = [word for at in coordinators for word in ('--coordinator', at if str(at) == at else self.address(at))]
        return self.start(n, name, 'ciro-worker', '--data-dir', f'{self.dir}/{name}', *flags, *arguments, env=env)

    def worker_id(self, n, seconds=40):
        def read():
            with contextlib.suppress(OSError, ValueError), open(f'{self.dir}/worker-{n}/worker.json') as file:
                return json.load(file)['worker_id']
        return until(seconds, read)

    def log(self, name):
        with open(f'{self.dir}/{name}.log', errors='replace') as file:
            return file.read()

    def connect(self, n, timeout=15):
        """A client on the machine of node n."""
        connection = http.client.HTTPConnection('127.0.0.1', 8080, timeout=timeout)
        connection.auto_open = 0
        with inside(self.space(n)):
            connection.connect()
        return connection

    def call(self, n, path, body=None, method=None, timeout=15):
        """Status and decoded body; status 0 if the node did not answer."""
        try:
            with contextlib.closing(self.connect(n, timeout)) as connection:
                data = None if body is None else json.dumps(body)
                connection.request(method or ('POST' if data else 'GET'), path, data, {'content-type': 'application/json'})
                answer = connection.getresponse()
                text = answer.read().decode(errors='replace')
        except (OSError, http.client.HTTPException) as error:
            return 0, {'code': type(error).__name__}
        try:
            return answer.status, json.loads(text)
        except ValueError:
            return answer.status, text

    def get(self, n, path):
        return self.call(n, path)[1]

    def ready(self, nodes, seconds=40):
        return until(seconds, lambda: all(self.call(n, '/health/ready')[0] == 200 for n in nodes))

    def leader(self, nodes):
        return next((n for n in nodes if self.get(n, '/status').get('role') == 'leader'), None)

    def submit(self, n, kind, payload=b'x', **fields):
        return self.call(n, '/jobs', job(kind, payload, **fields))

    def wait(self, n, id, seconds):
        return self.call(n, f'/jobs/{id}?wait=terminal&timeout_secs={seconds}', timeout=seconds + 10)[1]


def job(kind, payload=b'x', **fields):
    return {'type': kind, 'payload': base64.b64encode(payload).decode(), **fields}
