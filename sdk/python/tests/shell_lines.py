"""Draws a small tree, and a shell line that works in it, from a seed.

A line is deterministic: no pipeline writes what it also reads, listings are sorted, and only the first clause
compares times. It stays in its directory: no link with `..` in its target ever moves upwards.

A clause that is marked `quiet` uses a file without spelling it out and without a message if it is missing. Only
`--trusted --in . --out .` promises the local result for it.
"""

import random
import shlex
from dataclasses import dataclass

from shell_twins import WHOLE_TREE, Entry, Input, file, link

WORDS = ["pear", "apple", "fig", "plum", "lime", "kiwi", "7", "42", "100"]
ALWAYS = ["a.txt", "b.txt", "log", "src/main.c"]
SOMETIMES = ["two words.txt", "é.txt", "it's", "VERSION", "src/util.c", "src/lib/deep.h", "数据/表.csv", "my docs/note"]
LINKS = {"latest": "a.txt", "entry": "src/main.c", "src/up": "../b.txt", "code": "src", "dangling": "nowhere"}
FILTERS = ["cat", "tac", "wc -l", "LC_ALL=C sort", "tr a-z A-Z", "head -n 2", "sed 's/p/P/'", "cut -d. -f1", "cksum"]
EXPORTED = {"MODE": "release", "TITLE": 'it\'s $5 "a"  b', "COUNT": "3"}
CLAUSES = []


@dataclass(frozen=True)
class Case:
    seed: str
    tree: dict
    clauses: tuple  # pairs of the rule's name and the text
    separator: str
    options: tuple
    stdin: Input
    umask: int

    @property
    def line(self):
        return self.separator.join(text for _, text in self.clauses)

    def __str__(self):
        tree = "".join(f"\n    {name}: {entry}" for name, entry in self.tree.items())
        command = shlex.join(["ciro-sh", *self.options, "-c"])
        return (
            f"seed {self.seed}, umask {self.umask:03o}, {self.stdin}\n  tree:{tree}\n  {command}\n  line: {self.line}"
        )


def draw(seed, whole_tree):
    """With `whole_tree`, any line for `--trusted --in . --out .`; otherwise one that is not quiet."""
    drawing = Drawing(random.Random(f"{seed} {whole_tree}"))
    rng = drawing.rng
    clauses = []
    for position in range(rng.choice([1, 1, 1, 2, 2, 3])):
        rules = [it for it in CLAUSES if (whole_tree or not it.quiet) and (position == 0 or not it.first)]
        (rule,) = rng.choices(rules, [it.weight for it in rules])
        clauses.append((rule.write.__name__, rule.write(drawing)))
        if rule.last:
            break
    options = list(WHOLE_TREE) if whole_tree else rng.choice([[], ["--trusted"]])
    stdin = drawing.standard_input()
    if stdin.data and rng.random() < (0.6 if drawing.reads_input else 0.2):
        options.append("--stdin")
    for name in sorted(drawing.variables):
        if drawing.variables[name] == "required" or rng.random() < 0.6:
            options += ["--var", name]
    separator = rng.choice([" && ", "; ", "\n"])
    umask = rng.choice([0o022, 0o022, 0o022, 0o002, 0o077])
    return Case(seed, drawing.tree, tuple(clauses), separator, tuple(options), stdin, umask)


class Drawing:
    """The tree, and what the clauses so far have made of it."""

    def __init__(self, rng):
        self.rng = rng
        self.names = 0
        self.reads_input = False
        self.variables = {}
        self.files = ALWAYS + [name for name in SOMETIMES if rng.random() < 0.5]
        self.tree = {"src": Entry("directory", mode=rng.choice([0o755, 0o755, 0o750, 0o700]))}
        self.tree |= {name: file(self.text(), self.mode(), self.time()) for name in self.files}
        self.tree |= {name: link(target) for name, target in LINKS.items() if rng.random() < 0.3}
        if rng.random() < 0.3:
            self.tree["empty"] = Entry("directory", mode=0o755)
        if rng.random() < 0.04:
            self.tree["twin"] = Entry("hard link", "log")

    def one(self, *choices):
        return self.rng.choice(choices)

    def word(self):
        return self.one(*WORDS)

    def text(self):
        return "".join(f"{self.word()}\n" for _ in range(self.one(0, 1, 3, 3, 5)))

    def mode(self):
        return self.one(0o644, 0o644, 0o644, 0o644, 0o600, 0o664, 0o755, 0o640, 0o444)

    def time(self):
        """Some files differ only by a fraction of a second, as they do after a build."""
        seconds = self.one(1_400_000_000, self.rng.randrange(1_000_000_000, 1_600_000_000))
        return seconds * 10**9 + self.one(0, self.rng.randrange(10**9))

    def quote(self, name):
        if shlex.quote(name) == name:
            return self.one(name, name, name, name, f"./{name}", f'"{name}"')
        return self.one(shlex.quote(name), f'"{name}"', name.replace(" ", "\\ ").replace("'", "\\'"))

    def old(self):
        return self.quote(self.one(*self.files))

    def two_old(self):
        return [self.quote(name) for name in self.rng.sample(self.files, 2)]

    def taken(self):
        """A file that later clauses do not use, because this one removes it."""
        name = self.one(*self.files)
        if len(self.files) > 2:
            self.files.remove(name)
        return self.quote(name)

    def link(self, *names):
        name = self.one(*names)
        self.tree.setdefault(name, link(LINKS[name]))
        return name

    def new_name(self, *directories):
        self.names += 1
        stem = self.one("out", "out", "result", "new file", "résumé")
        return f"{self.one('', *directories)}{stem}{self.names}{self.one('', '.out')}"

    def new(self):
        """A name that neither exists nor matches a glob of the grammar."""
        return self.quote(self.new_name("", "", "src/"))

    def new_at_top(self):
        return self.quote(self.new_name())

    def sink(self):
        return self.one("", f" >{self.new()}", f" > {self.new()}")

    def filter(self):
        return self.one(*FILTERS)

    def script(self, text):
        self.names += 1
        name = f"tool{self.names}.sh"
        self.tree[name] = file(f"#!/bin/sh\n{text}\n", 0o755, self.time())
        return self.one(f"sh {name}", f"./{name}", f"(. ./{name})")

    def exported(self, *names):
        name = self.one(*names)
        self.variables.setdefault(name, "optional")
        return name

    def standard_input(self):
        data = f"{self.word()}\n{self.text()}".encode()
        if self.reads_input:
            return self.one(Input(), Input("pipe", data), Input("pipe", data), Input("file", data))
        return self.one(Input(), Input(), Input("idle"), Input("idle"), Input("pipe", data), Input("file", data))


@dataclass(frozen=True)
class Rule:
    write: object
    weight: int
    quiet: bool = False
    first: bool = False
    last: bool = False


def clause(weight, **marks):
    return lambda write: CLAUSES.append(Rule(write, weight, **marks))


def some(d, *forms):
    """Calls one of the forms, so that only that one changes the drawing."""
    return d.one(*forms)()


@clause(16)
def redirection(d):
    return some(
        d,
        lambda: f"{d.filter()} <{d.old()}{d.sink()}",
        lambda: f"cat {d.old()} {d.old()}{d.sink()}",
        lambda: f"gzip -nc <{d.old()} >{d.new()}",
        lambda: f"{{ echo {d.word()}; echo careful >&2; }} >{d.new()} 2>{d.one('&1', '/dev/null', d.new())}",
        lambda: f"LC_ALL=C sort -o {d.new()} {d.old()}",
        lambda: f"dd if={d.old()} of={d.new()} status=none",
        lambda: f"cp {d.old()} {d.new()}",
        lambda: f"printf 'no line break\\0'{d.sink()}",
    )


@clause(12)
def pipeline(d):
    end = d.one(d.filter(), d.filter(), f"tee {d.new()}")
    return f"cat {d.old()} | {d.filter()} | {end}{d.sink()}"


@clause(8)
def substitution(d):
    forms = ['echo "v$(cat {})"', "echo `wc -l <{}`", 'echo "$(echo "$(tac {})")"', "{{ cat {}; }}", "(cat {})"]
    name = d.old()
    return d.one(*(it for it in forms if "`" not in it or "\\" not in name)).format(name) + d.sink()


@clause(4)
def assigned_variable(d):
    return some(
        d,
        lambda: f'f={d.old()}; {d.filter()} <"$f"{d.sink()}',
        lambda: f"n={d.word()}; echo ${{n}}x ${{unset_here:-default}}{d.sink()}",
        lambda: f'MODE=debug; echo "$MODE"{d.sink()}',
    )


@clause(4)
def exported_variable(d):
    form = some(
        d,
        lambda: f'echo "${d.exported("MODE", "TITLE")}"',
        lambda: f'echo "${{{d.exported("MODE", "TITLE")}:-default}}"',
        lambda: f"echo ${{#{d.exported('MODE', 'TITLE')}}}",
        lambda: f"echo $(({d.one('$', '')}{d.exported('COUNT')} + 1))",
        lambda: f"{d.exported('MODE')}=${{MODE:-debug}}; echo $MODE",
        lambda: f'{d.exported("MODE")}=debug true; echo "$MODE"',
    )
    return form + d.sink()


@clause(1)
def variable_of_a_script(d):
    d.variables["TITLE"] = "required"
    return d.script('echo "$TITLE"') + d.sink()


@clause(5)
def loop(d):
    return some(
        d,
        lambda: f'for f in {d.old()} {d.old()}; do {d.filter()} <"$f"; done{d.sink()}',
        lambda: f'while read -r w; do echo "<$w>"; done <{d.old()}{d.sink()}',
        lambda: f"if grep -q p {d.old()}; then echo yes; else echo no; fi{d.sink()}",
        lambda: f"case $(head -n 1 {d.old()}) in p*) echo p ;; *) echo other ;; esac{d.sink()}",
    )


@clause(6)
def glob(d):
    pattern = d.one("*.txt", "src/*.c", "?.txt", "[ab].txt", "*/*.c", "./*.txt")
    forms = [f"cat {pattern} | {d.filter()}", f"echo {pattern} *.none", f'for f in {pattern}; do wc -l "$f"; done']
    return d.one(*forms) + d.sink()


@clause(2)
def computed_name(d):
    return some(
        d,
        lambda: f"for n in a b; do cat $n.txt; done{d.sink()}",
        lambda: f'n=main; echo "$(wc -l <src/$n.c)"{d.sink()}',
        lambda: f"sh -c {shlex.quote(f'cat {d.old()}; echo done')}{d.sink()}",
        lambda: 'for f in *.txt; do tac "$f" >"${f%.txt}.rev"; done',
    )


@clause(3, quiet=True)
def quiet_name(d):
    return d.one(
        "for n in a c; do rm -f $n.txt; done",
        "n=b; if [ -e $n.txt ]; then echo there; else echo absent; fi",
        "n=a; cat $n.txt 2>/dev/null || echo default",
    )


@clause(5, quiet=True)
def listing(d):
    command = d.one("ls", "ls -A src", "find . -name '*.c'", "find -type l", "find . -type d", "grep -rl p")
    return f'echo "$({command} | LC_ALL=C sort)"{d.sink()}'


@clause(4)
def other_directory(d):
    return some(
        d,
        lambda: f"(cd src && {d.filter()} <main.c){d.sink()}",
        lambda: f"(cd src; echo *.c){d.sink()}",
        lambda: f"(cd {d.link('code')} && cat main.c)",
        lambda: f"(cd src && echo {d.word()} {d.one('>made', '>>main.c')})",
    )


@clause(2)
def new_directory(d):
    name = f"build{d.rng.randrange(100)}"
    return d.one(
        f"mkdir -p {name}",
        f"mkdir -p {name} && cat {d.old()} >{name}/copy",
        f"mkdir -p {name}/deep && cp {d.old()} {name}/deep",
        f"mkdir -m 700 {name}",
        f"cp -{d.one('r', 'a')} src {name}",
    )


@clause(5)
def append(d):
    return some(d, lambda: f"echo {d.word()} >>{d.one(d.old(), d.new())}", lambda: "cat {} >>{}".format(*d.two_old()))


@clause(5)
def overwrite(d):
    source, target = d.two_old()
    forms = [f"echo {d.word()} >{target}", f"tac {source} >{target}", f": >{target}"]
    return d.one(*forms, *forms, f"cp {source} {target}", f"sed -i s/p/P/ {target}")


@clause(2)
def rename(d):
    spare = d.new()
    return some(
        d,
        lambda: f"mv {d.taken()} {d.new()}",
        lambda: f"mv -f {d.taken()} {d.old()}",
        lambda: f"tac {d.old()} >{spare} && mv -f {spare} {d.one(d.old(), d.new())}",
        lambda: "mv {0} {2} && mv {1} {0} && mv {2} {1}".format(*d.two_old(), spare),
        lambda: f"mv {d.link('latest', 'dangling')} {d.new_at_top()}",
    )


@clause(2)
def delete(d):
    spare = d.new()
    return some(
        d,
        lambda: f"rm -f {d.taken()}",
        lambda: f"rm -f {d.link(*LINKS)}",
        lambda: f"cat {d.old()} >{spare}; wc -c <{spare}; rm {spare}",
        lambda: f"rm -f {spare}",
    )


@clause(1, last=True)
def whole_directory(d):
    return d.one("rm -rf src", "mv src source", "rm -rf src; echo file >src", "rm -f log; mkdir log", "rm -f src/*.c")


@clause(3)
def read_link(d):
    return some(
        d,
        lambda: f"cat {d.link('latest', 'entry', 'src/up')}{d.sink()}",
        lambda: f"cat {d.link('code')}/main.c{d.sink()}",
        lambda: f"readlink {d.link(*LINKS)}",
        lambda: "[ -L {0} ] && echo link; [ -e {0} ] || echo broken".format(d.link(*LINKS)),
    )


@clause(3)
def write_link(d):
    return some(
        d,
        lambda: f"ln -s {d.one('a.txt', 'src', 'src/main.c', 'nowhere')} {d.new_at_top()}",
        lambda: f"ln -sfn b.txt {d.link('latest', 'code', 'dangling')}",
        lambda: "rm -f {0}; echo new >{0}".format(d.link(*LINKS)),
        lambda: f"sed -i s/p/P/ {d.link('latest', 'entry', 'src/up')}",
        lambda: f"echo {d.word()} {d.one('>', '>>')}{d.link('latest', 'entry', 'src/up', 'dangling')}",
        lambda: f"echo {d.word()} >{d.link('code')}/{d.one('main.c', 'through')}",
        lambda: f"ln {d.old()} {d.new()}",
    )


@clause(4)
def modes(d):
    made = d.new()
    mode = d.one("600", "+x", "755", "go-r", "a-w", "664")
    return d.one(
        f"chmod {mode} {d.old()}",
        f"chmod {d.one('700', '755', 'g+w')} src",
        f"echo {d.word()} >{made} && chmod {mode} {made}",
        f"(umask {d.one('077', '027', '002')}; echo {d.word()} >{made})",
        f"stat -c %a {d.old()}",
        f"[ -x {d.old()} ] && echo program || echo text",
        "umask",
    )


@clause(4, first=True)
def compare_times(d):
    one, other = d.two_old()
    return d.one(
        f"if [ {one} -nt {other} ]; then echo newer; else echo not newer; fi",
        f"find {one} -newer {other}",
        f"cp -u {one} {other}",
        f"stat -c %Y {one}",
    )


@clause(3)
def set_times(d):
    return some(
        d,
        lambda: f"cp -p {d.old()} {d.new()}",
        lambda: f"touch {d.one(d.old(), d.new())}",
        lambda: f"touch -d {d.one('@1234567890', '2001-02-03T04:05:06Z')} {d.one(d.old(), d.new())}",
        lambda: f"touch -r {d.old()} {d.new()}",
    )


@clause(4)
def here_document(d):
    body = some(
        d,
        lambda: f"it's {d.word()} > text",
        lambda: f"first: $(head -n 1 {d.old()})",
        lambda: f"mode '${d.exported('MODE')}'",
    )
    return f"{{ cat <<{d.one('END', 'END', '-END', chr(39) + 'END' + chr(39))}{d.sink()}\n{body}\nEND\n}}"


@clause(3)
def script(d):
    return some(
        d,
        lambda: d.script('echo "script $#"') + d.sink(),
        lambda: d.script(f"cat {d.old()}; echo done") + d.sink(),
        lambda: d.script(f"wc -l <{d.old()}") + d.sink(),
        lambda: d.script(f"echo {d.word()} >>{d.old()}"),
        lambda: d.script(f"echo {d.word()} >{d.new_at_top()}"),
    )


@clause(2, quiet=True)
def quiet_script(d):
    return d.script(d.one(f"[ -f {d.old()} ] && echo configured; true", f"rm -f {d.old()}", "echo *")) + d.sink()


@clause(1, first=True, last=True)
def script_with_an_ignored_file(d):
    """No promise covers reading such a file, so the line has no other clause. Its text must not be lost."""
    d.tree |= {".gitignore": file("history\n"), "history": file(d.text(), d.mode(), d.time())}
    return d.script(f"echo {d.word()} >>history")


@clause(4)
def standard_input(d):
    d.reads_input = True
    forms = ["tac", "wc -l", f"cat - {d.old()}", 'while read -r w; do echo "<$w>"; done', "xargs echo", 'echo "$(cat)"']
    return d.one(*forms) + d.sink()


@clause(3, last=True)
def failure(d):
    return d.one(
        f"echo partial >{d.new()}; echo before; exit 3",
        f"sort --bogus {d.old()} >{d.new()} 2>{d.new()}",
        "cat absent",
        f"grep absent {d.old()}",
        f"rm -f {d.old()}; false",
    )
