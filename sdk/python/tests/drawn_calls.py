"""Draws scripts whose callables change and read things, and runs their calls on workers and in process pools.

Any call may get a new process. So each call also returns its process, and the pools repeat that division.
"""

import concurrent.futures
import contextlib
import functools
import logging
import multiprocessing
import random
from pathlib import Path

import ciro

HEAD = """
import dataclasses, functools, glob, os, tempfile, time
from pathlib import Path
import drawn_calls, tools

os.environ["VARIANT"] = "large"
HERE, RATE, COUNT, SEEN = Path(__file__).parent, 3, 0, []

@dataclasses.dataclass
class Row:
    made = 0
    value: int
    def counted(self): return self.value, COUNT

def count_now(): return COUNT

@functools.cache
def table(): return []

def remembering(function):
    seen = []
    @functools.wraps(function)
    def wrapper(x, callback):
        return function(seen, x, callback)
    return wrapper
"""
TOOLS = """
from pathlib import Path
CALLS = []
def note(value): CALLS.append(value); return list(CALLS)
def has_notes(): return Path(__file__).with_name("notes.txt").exists()
"""

# `{body}` is a function of a list that is the callable's own, a Row, and a function. `make(step)` is the callable.
KINDS = {
    "function": "def f{n}(x, callback): return {body}([], x, callback)\ndef make{n}(step): return f{n}",
    "default": "def f{n}(x, callback, own=[]): return {body}(own, x, callback)\ndef make{n}(step): return f{n}",
    "decorated": "@remembering\ndef f{n}(own, x, callback): return {body}(own, x, callback)\n"
    "def make{n}(step): return f{n}",
    "method": "class C{n}:\n def __init__(self, step): self.own = [step]\n"
    " def run(self, x, callback): return {body}(self.own, x, callback)\ndef make{n}(step): return C{n}(step).run",
    "object": "class C{n}(list):\n def __call__(self, x, callback): return {body}(self, x, callback)\n"
    "def make{n}(step): return C{n}([step])",
    "class method": "class C{n}:\n own = []\n @classmethod\n"
    " def run(cls, x, callback): return {body}(cls.own, x, callback)\ndef make{n}(step): return C{n}.run",
    "global object": "class C{n}:\n def run(self, x, callback): return {body}(self.own, x, callback), ONE{n}.own[:]\n"
    "ONE{n} = C{n}(); ONE{n}.own = []\ndef make{n}(step): return ONE{n}.run",
    "partial": "def make{n}(step): return functools.partial({body}, [step])",
    "closure": "def make{n}(step):\n own = [step]\n return lambda x, callback: {body}(own, x, callback)",
    "counter": "def make{n}(step):\n def run(x, callback):\n  nonlocal step\n  step += 1\n"
    "  return {body}([step], x, callback)\n return run",
    "lambda": "def make{n}(step): return lambda x, callback, own=[step]: {body}(own, x, callback)",
}
OF_LOKY = {"closure", "counter", "lambda"}

# loky sends the script's globals again with each call, so only `multiprocessing` gets these.
LASTING = [
    "COUNT += 1; r.append(COUNT)",
    "SEEN.append(x.value); r.append(SEEN[:])",
    "Row.made += 1; r.append(Row.made)",
    "table().append(x.value); r.append(table()[:])",
    "COUNT += 2; r.append(callback())",
    "COUNT += 3; r.append(x.counted())",
    "r.append(tools.note(x.value))",
]
HARMLESS = [
    "own.append(x.value); r.append(own[:])",
    "own.append(len(own)); r.append(own[:])",
    "x.value += 1; r.append(x.value)",
    "r.append(RATE * x.value)",
    "r.append(x == Row(1))",
    "r.append(os.environ.get('NOWHERE', 'default'))",
    "r.append(os.path.exists('nowhere.txt'))",
    "r.append(glob.glob('*.nothing'))",
    "r.append(Path('sent/a.txt').read_text())",
    "r.append(sorted(glob.glob('sent/*')) + sorted(glob.glob('sen*')))",
    "r.append([str(it) for it in Path('sent').rglob('nothing')])",
    "r.append(os.makedirs('made/below', exist_ok=True))",
    "r.append(os.path.exists('made') or os.mkdir('made') or True)",
    "r.append(os.path.isdir(tempfile.mkdtemp()))",
    "r.append(Path('data/a.txt').resolve().name)",
    "r.append(__import__('shutil').get_terminal_size() is None)",
]
# Each with a word that its error must have.
LOCAL = {
    "r.append(os.environ.get('VARIANT', 'tiny'))": "VARIANT",
    "r.append('VARIANT' in os.environ)": "VARIANT",
    "r.append(os.getenv('VARIANT'))": "VARIANT",
    "r.append(os.path.expandvars('$VARIANT'))": "VARIANT",
    "r.append(os.path.exists('data/a.txt'))": "data",
    "r.append(Path('data').is_dir())": "data",
    "r.append([it.name for it in Path('data').glob('*.txt')])": "data",
    "r.append([it.name for it in Path().rglob('*.csv')])": "data",
    "r.append(sorted(map(str, Path().rglob('a.txt'))))": "sent",
    "r.append(glob.glob('*.ini'))": "settings.ini",
    "r.append([names for _, _, names in os.walk('data')] != [])": "data",
    "r.append((HERE / 'settings.ini').exists())": "settings.ini",
    "r.append(__import__('configparser').ConfigParser().read('settings.ini'))": "settings.ini",
    "r.append(tools.has_notes())": "notes.txt",
}


def write_project(seed, count):
    """Writes main.py and the files around it. Returns what was drawn for each sequence."""
    for name in ["data/a.txt", "data/b.csv", "sent/a.txt", "settings.ini", "notes.txt"]:
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text("[a]")
    Path("made").mkdir()
    Path("tools.py").write_text(TOOLS)
    draw = random.Random(seed)
    drawn = [_draw(draw) for _ in range(count)]
    runs = [f"drawn_calls.compare(make{n}, Row, count_now, {it['plan']})" for n, it in enumerate(drawn)]
    parts = [
        HEAD,
        *(_source(n, it) for n, it in enumerate(drawn)),
        "import json",
        f"print(json.dumps([{', '.join(runs)}]))",
    ]
    Path("main.py").write_text("\n".join(parts))
    return drawn


def _draw(draw):
    kind = draw.choice(list(KINDS))
    steps = draw.sample(HARMLESS[:3], 1) + draw.sample(HARMLESS, 2)
    steps += [] if kind in OF_LOKY else draw.sample(LASTING, draw.randint(0, 2))
    steps += draw.sample(list(LOCAL), draw.choice([0, 0, 1]))
    draw.shuffle(steps)
    # Each round has a new executor or the last one, the step of its callable, its calls, and a size of chunks.
    rounds = [
        (draw.random() < 0.3, draw.randint(0, 1), draw.randint(1, 4), draw.choice([None, None, 1, 3]))
        for _ in range(draw.randint(1, 3))
    ]
    plan = {"rounds": rounds, "keep_warm": draw.choice([60, 60, 0]), "is_loky": kind in OF_LOKY}
    return {"kind": kind, "steps": steps, "plan": plan, "words": [LOCAL[it] for it in steps if it in LOCAL]}


def _source(n, drawn):
    lines = ["global COUNT", "r = [(os.getpid(), time.monotonic_ns())]", *drawn["steps"], "return r"]
    body = f"def body{n}(own, x, callback):\n" + "".join(f"    {line}\n" for line in lines)
    return body + KINDS[drawn["kind"]].format(n=n, body=f"body{n}")


def compare(make, row, callback, plan):
    said, handler = [], logging.Handler()
    handler.emit = lambda record: said.append(record.getMessage())
    logging.getLogger("ciro").addHandler(handler)
    try:
        calls = sorted(_on_workers(make, row, callback, plan))
    except ciro.RemoteError as error:
        return {"error": str(error), "calls": 0, "processes": 0}
    finally:
        logging.getLogger("ciro").removeHandler(handler)
    local = []
    for process in sorted({call[0] for call in calls}):
        with _pool(plan["is_loky"]) as pool:
            own = (call for call in calls if call[0] == process)
            local += [_split(pool.submit(make(step), row(x), callback).result())[1] for _, _, _, step, x, _ in own]
    owners = {(process, executor) for process, _, executor, *_ in calls}
    processes = len({process for process, _ in owners})
    counts = {"calls": len(calls), "processes": processes, "shared": len(owners) - processes}
    return {"remote": [call[-1] for call in calls], "local": local, "warnings": said, **counts}


def _on_workers(make, row, callback, plan):
    """Yields the process, the time, the executor, the step, the argument and the result of each call."""
    with ciro.Client() as client:
        start = functools.partial(client.executor, 2, keep_warm=plan["keep_warm"], shared={"sent": Path("sent")})
        pools = [start()]
        for is_new, step, count, chunksize in plan["rounds"]:
            pools += [start()] if is_new else []
            function, rows = make(step), map(row, range(count))
            if chunksize:
                results = pools[-1].map(function, rows, [callback] * count, chunksize=chunksize)
            else:
                results = (pools[-1].submit(function, it, callback).result() for it in rows)
            for x, ((process, at), result) in enumerate(map(_split, results)):
                yield process, at, len(pools), step, x, result


def _split(result):
    notes, *others = result if isinstance(result, tuple) else [result]
    return notes[0], repr([notes[1:], others])


@functools.cache
def _loky():
    import loky

    return loky.get_reusable_executor(1, timeout=600)


def _pool(is_loky):
    """No call changes the process of loky, so one serves all."""
    if is_loky:
        return contextlib.nullcontext(_loky())
    return concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
