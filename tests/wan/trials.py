"""Nodes and workers with default settings over far, slow and lossy links. Prints the figures of the guide on distances.

Usage: trials.py [TRIAL...]. A trial fails if something is lost, refused or restarted. Times and rates are only printed,
because they depend on the machine.
"""
import concurrent.futures
import contextlib
import datetime
import hashlib
import itertools
import os
import signal
import statistics
import subprocess
import sys
import time

from wan import HERE, World, inside, job, until

REGIONS = {(0, 1): 80, (0, 2): 150, (1, 2): 250}
NODES = [0, 1, 2]
SECONDS = int(os.environ.get('WAN_SECONDS', 180))
JOB_TYPES = """
[jobs.noop]
builtin = "noop"

[jobs.script]
command = ["sh"]

[jobs.shell]
command = ["sh", "{input}"]
ssh = true
"""


def show(what, value):
    print(f'  {what}: {value}', flush=True)


def start_worker(world, n, nodes, *arguments):
    with open(f'{world.dir}/worker.toml', 'w') as file:
        file.write(JOB_TYPES)
    world.worker(n, nodes, '--config', f'{world.dir}/worker.toml', '--max-parallel-jobs', '2', *arguments)
    return world.worker_id(n, 60)


def start_nodes(world):
    processes = [world.node(n, NODES) for n in NODES]
    assert world.ready(NODES, 60), 'the cluster does not form'
    return processes


def start_node(world, *settings):
    world.node(0, [0], *settings)
    assert world.ready([0]), 'the node does not start'


def run(world, kind, payload=b'x', node=0, **fields):
    done = world.wait(node, world.submit(node, kind, payload, **fields)[1]['id'], 60)
    assert done['state'] == 'completed', done
    return world.get(node, f'/jobs/{done["id"]}/result')


def timed(action):
    begun = time.monotonic()
    action()
    return time.monotonic() - begun


def first_write(world, nodes):
    """Writes through these nodes in turn until one write is acknowledged."""
    turns = itertools.cycle(nodes)
    assert until(30, lambda: world.call(next(turns), '/jobs', job('noop'), timeout=10)[0] in (200, 201, 202), 0.005)


def regions():
    with World(3) as world:
        for (a, b), round_trip in REGIONS.items():
            world.path(a, b, round_trip, jitter_ms=5, loss_percent=1)
        start_nodes(world)
        term, leader = world.get(0, '/status')['term'], world.leader(NODES)

        def check():
            assert all(world.call(n, '/health/ready')[0] == 200 for n in NODES), 'a node is not ready'
            assert all(world.get(n, '/status')['term'] == term for n in NODES), 'there was an election'
            assert world.get(leader, '/health')['components']['raft']['status'] == 'healthy'

        def write(node):
            took, end = [], time.monotonic() + SECONDS
            while time.monotonic() < end:
                begun, (status, answer) = time.monotonic(), world.submit(node, 'noop')
                assert status < 300, answer
                took.append(time.monotonic() - begun)
                time.sleep(0.05)
            return took

        until(SECONDS, check)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writes = [pool.submit(write, node) for node in NODES]
            until(SECONDS, check)
        majority = min(round_trip for pair, round_trip in REGIONS.items() if leader in pair)
        show('writes, none refused', sum(len(took.result()) for took in writes))
        show('round trips of a write at the leader', round(statistics.median(writes[leader].result()) * 1000 / majority, 2))
        for _ in range(5):
            leader = until(30, lambda: [n for n in NODES if world.get(n, '/status').get('role') == 'leader'])[0]
            world.table.cut[leader] = 1
            seconds = timed(lambda: first_write(world, [n for n in NODES if n != leader]))
            show(f'first write after node {leader} is cut off', f'{seconds:.1f} s')
            world.table.cut[leader] = 0
            time.sleep(10)
            assert world.ready(NODES)


def failover():
    with World(3) as world:
        processes, took = start_nodes(world), {signal.SIGKILL: [], signal.SIGSTOP: []}
        for fault in [signal.SIGKILL] * 9 + [signal.SIGSTOP] * 5:
            time.sleep(3)
            leader = world.leader(NODES)
            processes[leader].send_signal(fault)
            took[fault].append(timed(lambda: first_write(world, [n for n in NODES if n != leader])))
            processes[leader].kill()
            processes[leader].wait()
            processes[leader] = world.node(leader, NODES)
            assert world.ready(NODES)
        for fault, times in took.items():
            show(f'first write after {fault.name}', f'median {statistics.median(times):.2f} s, at most {max(times):.2f} s')


def cheapest():
    with World(6) as world:
        start_node(world)
        for n, (round_trip, price) in enumerate([(10, 10), (150, 10), (300, 5), (600, 4), (1100, 1)], 1):
            world.path(0, n, round_trip)
            farthest = start_worker(world, n, [0], '--price', str(price))
        time.sleep(5)
        winners = [run(world, 'noop', policy='lowest_cost')['worker_id'] for _ in range(20)]
        show('lowest_cost jobs that the farthest worker won', f'{winners.count(farthest)} of 20')
        assert winners[-10:] == [farthest] * 10
        run(world, 'noop', redundancy=5)


def throughput():
    def near_jobs_per_second():
        ids = [answer['job']['id'] for answer in world.call(0, '/jobs/batch', [job('noop')] * 1000)[1]['results']]
        seconds = timed(lambda: world.wait(0, ids[-1], 60))
        winners.append([world.wait(0, id, 60)['worker_id'] for id in ids])
        return winners[-1].count(near) / seconds

    with World(3) as world:
        start_node(world)
        world.path(0, 1, 10)
        world.path(0, 2, 300)
        near, far = [start_worker(world, n, [0]) for n in (1, 2)]
        rates, winners = {'drain': [], 'resume': []}, []
        for action in ['drain', 'resume'] * 3:
            assert world.call(0, f'/workers/{far}/{action}', method='POST')[0] == 200
            rates[action].append(near_jobs_per_second())
        alone, beside = (statistics.median(rates[action]) for action in rates)
        show('jobs/s of a near worker', f'{alone:.0f} alone, {beside:.0f} beside one at 300 ms ({beside / alone:.0%})')
        assert far in winners[-1]


def busy():
    def run_all(count):
        answers = world.call(0, '/jobs/batch', [job('script', b'sleep 1')] * count)[1]['results']
        return [world.wait(0, answer['job']['id'], 120) for answer in answers]

    def ended(done):
        return datetime.datetime.fromisoformat(done['finished_at']).timestamp()

    with World(2) as world:
        start_node(world)
        world.path(0, 1, 300)
        start_worker(world, 1, [0])
        # The worker needs 16 runs to know the type's run time.
        measured = sorted(run_all(64), key=ended)[23:]
        ran_ms = sum(world.get(0, f'/jobs/{done["id"]}/result')['duration_ms'] for done in measured[1:])
        assert all(done['state'] == 'completed' for done in measured)
        share = ran_ms / 1000 / 2 / (ended(measured[-1]) - ended(measured[0]))
        show('slots busy with jobs of 1 s at 300 ms', f'{share * 100:.0f} %')


def download(world, id, digest):
    with contextlib.closing(world.connect(0, 60)) as connection:
        connection.request('GET', f'/jobs/{id}/output')
        assert '0x' + hashlib.file_digest(connection.getresponse(), 'sha256').hexdigest() == digest


def outputs():
    for kbit, round_trip, loss, clients, megabytes in [
        (500, 40, 0, 1, 2), (5000, 40, 0, 4, 4), (0, 150, 1, 1, 4), (0, 150, 0, 1, 100),
    ]:
        with World(2) as world:
            world.ip(world.space(1), 'route change 198.18.0.0/15 dev wan congctl cubic')  # the usual default
            start_node(world, 'files.max_file_mb=1')  # the output stays on the worker, so downloads cross its link
            world.path(0, 1, round_trip, loss_percent=loss)
            world.table.up_kbit[1] = kbit
            start_worker(world, 1, [0])
            done = run(world, 'script', f'head -c {megabytes}000000 /dev/urandom'.encode())
            with concurrent.futures.ThreadPoolExecutor() as pool:
                begun, fetch = time.monotonic(), lambda: download(world, done['job_id'], done['output_sha256'])
                downloads = [pool.submit(fetch) for _ in range(clients)]
                time.sleep(3)
                other_job = timed(lambda: run(world, 'noop'))
                for ended in downloads:
                    ended.result()
                rate = clients * megabytes / (time.monotonic() - begun)
            assert 'worker is offline' not in world.log('node-0')
            share = f' ({rate * 8000 / kbit:.0%} of {kbit} kbit/s)' if kbit else ''
            show(f'{clients} × {megabytes} MB at {round_trip} ms, {loss} % loss',
                 f'{rate:.2f} MB/s{share}; a job meanwhile: {other_job:.1f} s')


def put(world, node, content):
    """Whether the upload was acknowledged."""
    with contextlib.suppress(OSError), contextlib.closing(world.connect(node, 120)) as connection:
        connection.request('PUT', f'/files/{hashlib.sha256(content).hexdigest()}', content)
        return connection.getresponse().status in (200, 201)


def transports(world, node):
    peers = world.get(node, '/network/peers')['peers']
    return {peer['transport'] for peer in peers if 'coordinator' in peer['roles'] and peer['connected']}


def copies_over(world, round_trip, loss):
    for a, b in itertools.combinations(range(4), 2):
        world.path(a, b, round_trip, loss_percent=loss)
    for n in range(4):
        world.ip(world.space(n), 'route change 198.18.0.0/15 dev wan congctl cubic')
        world.table.up_kbit[n] = 100_000
    start_nodes(world)
    start_worker(world, 3, NODES)
    leader, term, end = world.leader(NODES), world.get(0, '/status')['term'], time.monotonic() + SECONDS / 2

    def move_files():
        while time.monotonic() < end:
            assert put(world, leader, os.urandom(3_000_000))
            output = world.submit(leader, 'script', b'head -c 3000000 /dev/urandom')[1]['id']
            assert world.wait(leader, output, 120)['state'] == 'completed'

    with concurrent.futures.ThreadPoolExecutor() as pool:
        moving, writes = pool.submit(move_files), []
        while not moving.done():
            writes.append(timed(lambda: world.submit(leader, 'unknown')) * 1000)
            time.sleep(0.1)
        moving.result()
    cuts, over = statistics.quantiles(writes, n=100), transports(world, leader)
    show(f'a write while files move at {round_trip} ms with {loss} % loss, over {" and ".join(sorted(over))}',
         f'{cuts[49]:.0f} ms, and {cuts[98]:.0f} ms at the 99th percentile')
    assert all(world.get(n, '/status')['term'] == term for n in NODES), 'there was an election'
    assert not any('worker is offline' in world.log(f'node-{n}') for n in NODES)
    return over


def copies():
    for round_trip, loss, wanted in [(1, 0, {'tcp'}), (1, 1, {'quic'}), (150, 1, None)]:
        with World(4) as world:
            over = copies_over(world, round_trip, loss)
            assert wanted in (None, over)


def dead_sender():
    with World(3) as world, concurrent.futures.ThreadPoolExecutor(24) as pool:
        processes = start_nodes(world)
        dead, alive = [n for n in NODES if n != world.leader(NODES)]
        world.table.up_kbit[dead] = 10_000
        files = [os.urandom(2_500_000) for _ in range(20)]
        first = [pool.submit(put, world, dead, it) for it in files]
        time.sleep(6)
        world.table.cut[dead] = 1

        def seconds_for(uploads):
            begun = time.monotonic()
            assert all(pool.map(lambda content: put(world, alive, content), uploads))
            return f'{time.monotonic() - begun:.1f} s'

        show('a new upload after a node with 20 uploads is cut off', seconds_for([os.urandom(2_500_000)]))
        processes[dead].kill()
        assert not all(it.exception() is None and it.result() for it in first), 'the uploads had ended before'
        show('then the same 20 at another node', seconds_for(files))


def ssh(world, id, command, most='', **streams):
    """OpenSSH on the node's host. Its pipe is read for `most` bytes."""
    proxy = f'ProxyCommand={sys.executable} -B {HERE}/proxy_command.py {id} {most}'
    options = ['StrictHostKeyChecking=no', 'UserKnownHostsFile=/dev/null', 'LogLevel=ERROR', 'BatchMode=yes', proxy]
    words = ['ssh', '-F', '/dev/null', *[word for option in options for word in ('-o', option)], 'job', command]
    streams = {'stdin': subprocess.DEVNULL, 'stdout': subprocess.DEVNULL, **streams}
    world.processes.append(subprocess.Popen(['ip', 'netns', 'exec', world.space(0), *words], bufsize=0, **streams))
    return world.processes[-1]


def pipes_over(world, transport):
    world.ip(world.space(1), 'route change 198.18.0.0/15 dev wan congctl cubic')
    with inside(world.space(0)), open('/proc/sys/net/ipv4/tcp_wmem', 'w') as file:
        file.write('4096 16384 262144')  # or the kernel would take all that an unread pipe has
    start_node(world)
    world.path(0, 1, 150)
    world.table.up_kbit[1] = 5000
    port = {'quic': 'udp/4001/quic-v1', 'tcp': 'tcp/4001'}[transport]
    start_worker(world, 1, [f'/ip4/{world.address(0)}/{port}/p2p/{world.get(0, "/status")["node_id"]}'])
    id = world.submit(0, 'shell', b'sleep 600', ssh='required')[1]['id']
    assert until(60, lambda: world.get(0, f'/jobs/{id}')['state'] == 'running')
    assert [peer['transport'] for peer in world.get(0, '/network/peers')['peers']] == [transport]
    keys = ssh(world, id, 'cat', stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def echo():
        assert keys.stdin.write(b'k') and keys.stdout.read(1) == b'k'

    idle = min(timed(echo) for _ in range(3))
    for _ in range(4):
        ssh(world, id, 'cat /dev/zero', 50_000)
    with open(f'{world.dir}/download', 'wb') as file:
        full = ssh(world, id, 'cat /dev/zero', stdout=file)
    echoes, jobs, sizes = [], [], []
    for _ in range(2):  # the unread pipes fill up in the first period
        end = time.monotonic() + 13
        while time.monotonic() < end:
            echoes += [timed(echo) for _ in range(4)]
            jobs.append(timed(lambda: run(world, 'noop')))
        sizes.append((time.monotonic(), os.path.getsize(file.name)))
    assert '\nciro_pipes 6.0\n' in world.get(0, '/metrics') and full.poll() is None, 'a pipe has ended'
    assert 'worker is offline' not in world.log('node-0')
    share = (sizes[1][1] - sizes[0][1]) / (sizes[1][0] - sizes[0][0]) / 625_000
    show(f'four unread pipes and a full one over {transport}, at 150 ms and 5 Mbit/s',
         f'{share:.0%} of the link; an echo {statistics.median(echoes):.2f} s, at most {max(echoes):.2f} s, and '
         f'{idle:.2f} s when idle; a job {statistics.median(jobs):.1f} s, at most {max(jobs):.1f} s')


def pipes():
    for transport in 'quic', 'tcp':
        with World(2) as world:
            pipes_over(world, transport)


def breaks():
    with World(3) as world:
        start_node(world)
        world.home(1)
        world.path(0, 1, 40)
        worker = start_worker(world, 1, [0])
        gate = f'{world.dir}/gate'
        id = world.submit(0, 'script', f'until [ -e {gate} ]; do sleep 1; done'.encode())[1]['id']
        assert until(30, lambda: world.get(0, f'/jobs/{id}')['state'] == 'running')
        start_worker(world, 2, [0])
        time.sleep(180)
        reputation = world.get(0, f'/workers/{worker}')['reputation']

        def outage():
            world.table.cut[1] = 1
            time.sleep(30)
            assert world.get(0, f'/jobs/{id}/explain')['reason'] == 'worker_silent'
            world.table.cut[1] = 0

        for name, fault in [('30 s of outage', outage), ('a new NAT mapping', lambda: world.forget_mappings(1)),
                            ('a new address', lambda: world.change_address(1))]:
            fault()
            begun, heard = time.monotonic(), world.get(0, f'/workers/{worker}')['last_heartbeat_at']
            assert until(60, lambda: world.get(0, f'/workers/{worker}')['last_heartbeat_at'] != heard)
            show(f'heard again after {name}', f'{time.monotonic() - begun:.1f} s')
            time.sleep(10)
            assert world.get(0, f'/jobs/{id}')['state'] == 'running'
        open(gate, 'w').close()
        done, record = world.wait(0, id, 30), world.get(0, f'/workers/{worker}')
        assert (done['state'], done['attempt'], record['reputation'] >= reputation) == ('completed', 1, True), done


def addresses():
    with World(5) as world:
        for n in NODES:
            world.home(n, one_to_one=True)
        processes = start_nodes(world)

        def listed():
            return sorted(member['address'].split('/')[2] for member in world.get(1, '/cluster')['members'])

        assert until(20, lambda: listed() == [world.address(n) for n in NODES]), listed()
        world.table.no_udp[3] = 1
        start_worker(world, 3, [0])
        processes[0].kill()
        first_write(world, [1, 2])
        run(world, 'noop', node=1)
        show('nodes behind 1:1 NAT', 'a worker without UDP outlives the only node that it was given')
    with World(3) as world:
        world.home(2)
        start_nodes(world)
        assert until(90, lambda: 'network.external_addresses' in world.get(0, '/health')['components']['mesh']['detail'])
        show('a node without an open port', world.get(0, '/health')['components']['mesh']['detail'])
    with World(4, ipv6=True) as world:
        start_nodes(world)
        start_worker(world, 3, [0])
        run(world, 'noop')
        show('IPv6 only', 'works')


if __name__ == '__main__':
    in_order = [regions, failover, cheapest, throughput, busy, outputs, copies, dead_sender, pipes, breaks, addresses]
    trials = {trial.__name__: trial for trial in in_order}
    if unknown := set(sys.argv[1:]) - set(trials):
        sys.exit(f'unknown trial {unknown.pop()}: expected one of {", ".join(trials)}')
    for name in sys.argv[1:] or trials:
        print(name, flush=True)
        trials[name]()
