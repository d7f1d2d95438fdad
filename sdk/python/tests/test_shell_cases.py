"""Lines, Makefiles and Snakefiles that `ciro-sh` once ran wrongly.

Each gives the local result, or exit code 125 and no change, with a hint that leads to the local result.
"""

import os
import re
import shlex
import subprocess
import tempfile
from pathlib import Path

import pytest
from shell_twins import (
    NO_INPUT,
    OLD_NS,
    REFUSED,
    WHOLE_TREE,
    Entry,
    Input,
    differences,
    edit,
    file,
    follow_hints,
    hints,
    link,
    make_by_hints,
    observe,
    plant,
    problems,
    snapshot,
)
from test_shell import TOOLS, environment, run

TRUSTED = ("--trusted",)
ANY_WORKER = pytest.mark.parametrize("options", [(), TRUSTED, WHOLE_TREE], ids=["stranger", "trusted", "whole_tree"])
NEEDS_TOOLS = pytest.mark.skipif(not TOOLS, reason="the step remote_shell runs it")
LATER_NS = OLD_NS + 100 * 10**9
DATA = Input("pipe", b"1\n3\n2\n")


@pytest.fixture
def env(devnet):
    return environment(devnet)


def twins(tree):
    for side in ["local", "remote"]:
        plant(side, tree)


def same(env, tree, line, options=(), *, flags=("-c",), arguments=(), shell="sh", stdin=NO_INPUT, umask=0o022):
    """Follows the hints of refusals until the line gives the local result. Returns the outcomes of all tries."""
    twins(tree)
    options, tries = list(options), []
    local = observe([shell, *flags, line, *arguments], "local", env, stdin, umask)
    while len(tries) < 4:
        before = snapshot("remote")
        if ".ciroignore" in before:
            local.tree[".ciroignore"] = before[".ciroignore"]
        remote = observe(["ciro-sh", *options, *flags, line, *arguments], "remote", env, stdin, umask)
        tries.append(remote)
        assert not problems(before, local, remote), f"with {options}: {remote.stderr}"
        if remote.code != REFUSED:
            return tries
        options += follow_hints(remote.stderr, "remote")
    pytest.fail(f"the hints do not lead to the local result, with {options}: {tries[-1].stderr}")


def at_once(env, tree, line, options=(), **details):
    """The line gives the local result, and is not refused first."""
    first, *later = same(env, tree, line, options, **details)
    assert not later, first.stderr
    return first


def refused(env, tree, line, options=()):
    plant("refused", tree)
    before = snapshot("refused")
    done = observe(["ciro-sh", *options, "-c", line], "refused", env)
    assert (done.code, differences(before, done.tree)) == (REFUSED, []) and hints(done.stderr), done.stderr
    return done


def make_both(env, options, *arguments):
    """Runs make in both trees, which then have the same bytes. Returns the options that hints have added."""
    local = run(env, "make", *arguments, cwd="local")
    assert local.returncode == 0, local.stderr
    fixed = list(options)
    make_by_hints(env, "remote", fixed, *arguments)
    assert contents("remote") == contents("local")
    return fixed[len(options) :]


def contents(directory):
    return {name: entry.content for name, entry in snapshot(directory).items() if name != ".ciroignore"}


def edit_both(name, old, new):
    for side in ["local", "remote"]:
        edit(side, name, old, new)


@pytest.mark.parametrize(
    ("ignored", "options"), [("", ("--out", "log")), ("log\n", WHOLE_TREE)], ids=["not_named", "ignored"]
)
def test_a_script_that_appends_keeps_the_old_text_of_a_file_that_was_not_sent(env, ignored, options):
    tries = same(env, {"log": "old\n", "t.sh": "echo new >>log\n", ".gitignore": ignored}, "sh t.sh", options)
    assert tries[0].code == REFUSED


@ANY_WORKER
@pytest.mark.parametrize("line", ["rm -f b; echo new >b", "sed -i s/old/new/ b", "echo new >c; mv c b"])
def test_replacing_a_link_leaves_its_target(env, line, options):
    same(env, {"a": "old\n", "b": link("a")}, line, options)


@ANY_WORKER
def test_writing_through_a_link_changes_its_target(env, options):
    same(env, {"a": "old\n", "b": link("a")}, "echo new >>b", options)


@pytest.mark.parametrize("line", ["rm a", "mv a b", "ln -s a b", "rm -r sub", "mv sub other"])
def test_deletions_renames_and_links_come_back_only_from_a_trusted_worker(env, line):
    tree = {"a": "text\n", "sub/file": "text\n"}
    refused(env, tree, line)
    at_once(env, tree, line, TRUSTED)


@pytest.mark.parametrize("line", ["ln a new", "echo more >>a"])
def test_making_or_writing_a_hard_link_is_refused(env, line):
    tree = {"a": "text\n"} | ({"b": Entry("hard link", "a")} if ">>" in line else {})
    refused(env, tree, line, WHOLE_TREE)


@pytest.mark.parametrize("listing", ["find -name '*.in'", "ls | grep in$$"])
def test_a_makefile_finds_its_sources_with_the_shell(env, listing):
    makefile = f"SRC := $(shell {listing})\nall: $(SRC:.in=.out)\n%.out: %.in\n\ttac $< >$@\n"
    twins({"Makefile": makefile, "a.in": "1\n2\n", "b.in": "3\n4\n"})
    assert make_both(env, WHOLE_TREE) == []
    assert Path("remote/b.out").exists()


@pytest.mark.parametrize(
    "line",
    ['echo "v$(cat in)" >v.h', 'echo "lines: $(wc -l <in)" >n', "echo `cat in` >n", "{ cat in; } >n", "(cat in) >n"],
)
def test_a_file_inside_a_substitution_is_sent(env, line):
    at_once(env, {"in": "1.2\n"}, line)


@pytest.mark.parametrize("line", ["n=i; echo $(cat ${n}n) >out", "sh t.sh >out", "sh -c 'cat in; true' >out"])
def test_a_file_that_a_program_misses_is_named_in_the_hint(env, line):
    first, _ = same(env, {"in": "text\n", "t.sh": "wc -l <in\ntrue\n"}, line)
    assert re.search(r"--in[ =]'?in\b", first.stderr), first.stderr


def test_the_hint_for_a_missing_file_suggests_no_private_one(env):
    plant("here", {".env": "secret\n", "t.sh": "cat .env\n"})
    done = observe(["ciro-sh", "-c", "sh t.sh"], "here", env)
    assert done.code != 0 and b"secret" not in done.stdout
    assert not re.search(r"--in[ =]'?\.env", done.stderr), done.stderr


def test_a_loop_deletes_files_whose_names_it_computes(env):
    at_once(env, {"a.o": "", "b.o": ""}, "for n in a; do rm -f $n.o; done", WHOLE_TREE)


@pytest.mark.parametrize("options", [(), TRUSTED], ids=["stranger", "trusted"])
@pytest.mark.parametrize("header", ["error.h", "only_ours.h"])
def test_a_directory_that_is_attached_to_an_option_is_used(env, header, options):
    source = f"#include <{header}>\n#ifdef OURS\nour header\n#endif\n"
    tries = same(env, {f"inc/{header}": "#define OURS\n", "a.c": source}, "cc -E -P -Iinc a.c >a.i", options)
    assert len(tries) == (1 if options else 2)


def test_a_delimiter_that_is_a_dot_names_no_directory(env):
    plant("here", {"a": "1.2\n", "unnamed": ""})
    done = observe(["ciro-sh", "--trusted", "-c", "cut -d. -f1 a; sh -c ls"], "here", env)
    assert (done.code, done.stdout) == (0, b"1\na\n"), done.stderr


def test_an_ignored_header_that_the_compiler_misses_has_a_fix(env):
    tree = {".gitignore": "config.h\n", "src/config.h": "configured\n", "src/a.c": '#include "config.h"\n'}
    same(env, tree, "cc -E -P src/a.c >a.i", WHOLE_TREE)


def test_an_ignored_header_is_sent_if_ciroignore_asks_for_it(env):
    source = '#if __has_include("config.h")\nconfigured\n#endif\n'
    tree = {".gitignore": "config.h\n", ".ciroignore": "!config.h\n", "src/config.h": "", "src/a.c": source}
    at_once(env, tree, "cc -E -P src/a.c >a.i", ("--in", "src"))


@pytest.mark.parametrize("stdin", [DATA, Input("file", DATA.data)], ids=["pipe", "file"])
def test_a_line_that_reads_standard_input_needs_the_option(env, stdin):
    first, _ = same(env, {}, "sort -r >out", stdin=stdin)
    assert "--stdin" in first.stderr and first.unread == stdin.data


@pytest.mark.parametrize("stdin", [DATA, Input("idle")], ids=["data", "idle"])
def test_a_line_that_does_not_read_leaves_standard_input_alone(env, stdin):
    assert at_once(env, {}, "echo done >out", stdin=stdin).unread == stdin.data


def test_a_line_that_reads_an_idle_pipe_is_refused_and_does_not_wait(env):
    plant("here", {})
    done = observe(["ciro-sh", "-c", "cat >out"], "here", env, Input("idle"))
    assert (done.code, done.tree) == (REFUSED, {}) and "--stdin" in done.stderr, done.stderr


def test_the_other_fix_for_standard_input_works(env):
    at_once(env, {}, "cat >out </dev/null", stdin=DATA)


def test_a_while_read_loop_keeps_its_input(env):
    loop = 'seq 3 | while read -r n; do ciro-sh -c "echo $n"; done'
    assert run(env, "sh", "-c", loop).stdout == "1\n2\n3\n"


@pytest.mark.parametrize(
    ("first_lines", "arguments", "fixes"),
    [
        ("export MODE = fast", [], []),
        ("", ["MODE=fast"], []),
        ("include settings.mk\nexport MODE", [], ["--var", "MODE"]),
        ("export API_TOKEN = 7", [], ["--var", "API_TOKEN"]),
    ],
    ids=["exported", "command_line", "included", "secret"],
)
def test_a_variable_of_make_reaches_a_program_at_once_unless_it_may_be_a_secret(env, first_lines, arguments, fixes):
    makefile = f"{first_lines}\nout:\n\tenv | grep -e ^MODE= -e ^API_TOKEN= | cat >out\n"
    twins({"Makefile": makefile, "settings.mk": "MODE = fast\n"})
    assert make_both(env, WHOLE_TREE, *arguments) == fixes
    assert Path("remote/out").read_text()


def test_make_stops_if_the_line_of_a_shell_function_is_refused(env):
    recipe = "out:\n\techo $(notdir $(ROOT)) >out\n"
    plant("here", {"Makefile": f"ROOT := $(shell pwd)\n{recipe}"})
    done = observe(["make", "SHELL=ciro-sh"], "here", env)
    assert done.code != 0 and "out" not in done.tree and "$(CURDIR)" in done.stderr, done.stderr
    Path("here/Makefile").write_text(f"ROOT := $(CURDIR)\n{recipe}")
    assert observe(["make", "SHELL=ciro-sh"], "here", env).tree["out"].content == b"here\n"


def test_a_passed_variable_keeps_every_character(env):
    at_once(env | {"TEXT": 'it\'s "$(x)" `y` \\ é\n\n'}, {}, 'printf %s "$TEXT"', ("--var", "TEXT"))


@pytest.mark.parametrize("line", ["MODE=debug; echo $MODE", "echo '$MODE'", "for MODE in a; do echo $MODE; done"])
def test_an_exported_variable_that_the_line_does_not_need_is_no_obstacle(env, line):
    at_once(env | {"MODE": "release"}, {}, line)


def test_a_target_outside_the_directory_is_refused_unless_the_line_reads_it(env):
    plant("here", {"a": "2\n1\n"})
    with tempfile.TemporaryDirectory(dir="/tmp") as outside:
        written = run(env, "ciro-sh", "-c", f"sort a >{outside}/sorted", cwd="here")
        assert (written.returncode, os.listdir(outside)) == (REFUSED, []) and f"{outside}/sorted" in written.stderr
        read = run(env, "ciro-sh", "-c", f"sort a >{outside}/sorted; cat {outside}/sorted", cwd="here")
        assert (read.returncode, read.stdout, read.stderr) == (0, "1\n2\n", "")


@pytest.mark.parametrize("later", [LATER_NS, OLD_NS + 10**7], ids=["seconds", "milliseconds"])
def test_make_on_the_worker_sees_which_file_is_newer(env, later):
    tree = {"sub/Makefile": "x: in\n\t@cp in x\n", "sub/x": "old\n", "sub/in": file("new\n", time=later)}
    at_once(env, tree, "make -s -C sub", TRUSTED)
    assert Path("remote/sub/x").read_text() == "new\n"


@pytest.mark.parametrize("options", [TRUSTED, WHOLE_TREE], ids=["trusted", "whole_tree"])
def test_a_recursive_make_builds_again_after_an_edit(env, options):
    twins({"Makefile": "all:\n\t$(MAKE) -C sub\n", "sub/Makefile": "x: in\n\tcp in x\n", "sub/in": "old\n"})
    assert make_both(env, options) == []
    edit_both("sub/in", "old", "new")
    assert make_both(env, options) == []
    built = os.stat("remote/sub/x").st_mtime_ns
    make_both(env, options)
    assert os.stat("remote/sub/x").st_mtime_ns == built, "a third run does nothing"


def test_a_recursive_make_gets_an_exported_variable_with_the_option(env):
    outer = "export MODE = release\nall:\n\t$(MAKE) -C sub\n"
    twins({"Makefile": outer, "sub/Makefile": "x:\n\techo $(MODE) >x\n"})
    assert make_both(env, (*WHOLE_TREE, "--var", "MODE")) == []


@ANY_WORKER
@pytest.mark.parametrize("line", ["cp -u new old", "cp -u old new", "cp -p old copy", "touch -d @1234567890 made"])
def test_times_travel_in_both_directions(env, line, options):
    same(env, {"old": "old\n", "new": file("new\n", time=LATER_NS)}, line, options)


@ANY_WORKER
@pytest.mark.parametrize("line", ["chmod 600 key", "umask 077; echo k >made", "echo k >made; chmod 700 made"])
def test_modes_come_back(env, line, options):
    same(env, {"key": "k\n"}, line, options)


@ANY_WORKER
@pytest.mark.parametrize("umask", [0o077, 0o002], ids=oct)
def test_a_line_has_the_umask_of_the_client(env, umask, options):
    at_once(env, {}, "umask; echo k >made", options, umask=umask)


def test_a_stranger_sets_no_mode_beyond_the_umask(env):
    first, _ = same(env, {}, "echo k >made; chmod 777 made")
    assert "--trusted" in first.stderr


def test_a_stranger_sets_no_user_or_group_id(env):
    plant("here", {})
    done = observe(["ciro-sh", "-c", "echo k >made; chmod 6755 made"], "here", env)
    if done.code == REFUSED:
        assert done.tree == {} and hints(done.stderr), done.stderr
    else:
        assert (done.code, done.tree["made"].mode) == (0, 0o755), done.stderr


@pytest.mark.parametrize("options", [(), WHOLE_TREE], ids=["stranger", "whole_tree"])
def test_an_input_that_is_edited_while_its_line_runs_is_built_again(env, tmp_path, options):
    recipe = f"echo on >&2; until [ -e {tmp_path}/go ]; do sleep 0.05; done; cat in >out"
    plant("here", {"Makefile": f"out: in\n\t@{recipe}\n", "in": "old\n"})
    command, settings = ["make", "SHELL=ciro-sh"], env | {"CIRO_SH": shlex.join(options)}
    with subprocess.Popen(command, env=settings, cwd="here", stdin=subprocess.DEVNULL, stderr=subprocess.PIPE) as make:
        try:
            assert make.stderr.readline() == b"on\n"
            edit("here", "in", "old", "new")
        finally:
            Path("go").touch()
        make.communicate(timeout=120)
    make_by_hints(env, "here", list(options))
    assert Path("here/out").read_text() == "new\n"


@pytest.mark.parametrize("flags", ["-e -c", "-ec", "-eu -o pipefail -c"])
@pytest.mark.parametrize("options", [(), ("--strict",)], ids=["plain", "strict"])
def test_the_shell_flags_of_a_makefile_apply(env, flags, options):
    failing = "false | cat" if "pipefail" in flags else "false"
    plant("here", {"Makefile": f".SHELLFLAGS := {flags}\ngood:\n\techo x >good\nbad:\n\t{failing}; echo x >bad\n"})
    done = run(env | {"CIRO_SH": shlex.join(options)}, "make", "SHELL=ciro-sh", "good", "bad", cwd="here")
    assert "bad] Error 1\n" in done.stderr, done.stderr
    assert sorted(os.listdir("here")) == ["Makefile", "good"]


def test_one_shell_runs_lines_with_prefixes(env):
    twins({"Makefile": ".ONESHELL:\nout:\n\t@n=1\n\t@echo $$n >out\n\t-echo 2 >>out\n\t  +@echo 3 >>out\n"})
    assert make_both(env, ()) == []
    assert Path("remote/out").read_text() == "1\n2\n3\n"


def test_arguments_after_the_line_are_its_parameters(env):
    line = 'echo "$0 $# $3"; tac "$1" >"$2"'
    at_once(env, {"a b": "1\n2\n"}, line, arguments=("_", "a b", "out", "--trusted"))


def test_xargs_passes_files_as_arguments(env):
    plant("here", {"a": "1\n", "b c": "2\n"})
    done = run(env, "sh", "-c", """printf 'a\\0b c\\0' | xargs -0 -n1 ciro-sh -c 'cat "$1"' _""", cwd="here")
    assert (done.returncode, done.stdout) == (0, "1\n2\n"), done.stderr


@pytest.mark.parametrize("ignored", ["", "*.o\n*.d\nprogram\n"], ids=["plain", "ignored"])
@pytest.mark.parametrize("options", [("--trusted", "--in", "."), WHOLE_TREE], ids=["no_out", "whole_tree"])
def test_generated_dependency_files_rebuild_after_a_header_has_changed(env, options, ignored):
    makefile = "program: main.o\n\tcc -o $@ $^\n%.o: %.c\n\tcc -MMD -c $< -o $@\n-include main.d\n"
    source = '#include "code.h"\nint main(void) { return CODE; }\n'
    twins({"Makefile": makefile, "main.c": source, "code.h": "#define CODE 3\n", ".gitignore": ignored})
    fixes = make_both(env, options)
    edit_both("code.h", "3", "4")
    fixes += make_both(env, [*options, *fixes])
    assert run(env, "./program", cwd="remote").returncode == 4
    assert not fixes or ignored or options != WHOLE_TREE


def test_a_build_reads_its_own_ignored_products_and_is_quiet(env):
    makefile = "all:\n\t@sh first.sh\n\t@sh -c 'cat paper.aux out/log' >paper\n\t@cc -E -P -I. a.c >a.i\n"
    first = "mkdir -p out __pycache__; echo 1 | tee paper.aux out/log >__pycache__/a.pyc\n"
    ignored = {".gitignore": "*.aux\nout/\n", ".git/config": "", "__pycache__/a.pyc": "old"}
    plant("here", {"Makefile": makefile, "first.sh": first, "a.c": ""} | ignored)
    for _ in range(2):
        done = observe(["make", "SHELL=ciro-sh"], "here", env | {"CIRO_SH": shlex.join(WHOLE_TREE)})
        assert (done.code, done.stderr) == (0, "")
    assert (done.tree["paper"].content, done.tree["__pycache__/a.pyc"].content) == (b"1\n1\n", b"old")


@ANY_WORKER
def test_a_failed_line_shows_its_log_and_says_that_it_brings_no_files(env, options):
    done = at_once(env, {"in": "1\n"}, "echo before; sort --bogus in >out 2>log", options)
    assert done.code == 2 and "--bogus" in done.stderr
    assert [line for line in done.stderr.splitlines() if "sort" not in line], done.stderr


def guarded_shell():
    """Returns the path of a `ciro-sh` that fails on the worker.

    This worker has the client's programs, which others lack. There, `ciro-sh` would also try the default node.
    """
    guard = '[ -n "$CIRO_NODE" ] || { echo "ciro-sh was started on the worker" >&2; exit 127; }'
    plant("bin", {"ciro-sh": file(f'#!/bin/bash\n{guard}\nexec "$CIRO_BIN_DIR/ciro-sh" "$@"\n', 0o755)})
    return os.path.abspath("bin/ciro-sh")


@NEEDS_TOOLS
def test_a_real_tool_parallel_pipes_blocks_to_lines(env):
    """With `--pipe`, the line that parallel passes starts the shell again, by its absolute path."""
    plant("here", {})
    env |= {"PARALLEL_SHELL": guarded_shell()}
    script = "cd here && seq 1000 | parallel --pipe -k -N 400 wc -l"
    for options in ["", "--stdin"]:
        done = run(env | {"CIRO_SH": options}, "sh", "-c", script)
        assert (done.returncode, done.stdout) == (0, "400\n400\n200\n"), done.stderr


@NEEDS_TOOLS
def test_a_real_tool_parallel_calls_an_exported_function(env):
    plant("here", {"a b": "1\n2\n"})
    env |= {"PARALLEL_SHELL": guarded_shell(), "CIRO_SH": shlex.join([*WHOLE_TREE, "--stdin"])}

    def with_function(line):
        return observe(["bash", "-c", f'turn() {{ tac "$1" >"$2"; }}; export -f turn; {line}'], "here", env)

    done = with_function("parallel turn {} {}.out ::: * && seq 2 | parallel --pipe turn - piped")
    assert (done.code, done.stderr) == (0, "")
    assert done.tree["a b.out"].content == done.tree["piped"].content == b"2\n1\n"
    assert "leave it out" in with_function("parallel --env turn turn {} other ::: *").stderr


@NEEDS_TOOLS
def test_a_real_tool_runs_in_bash_what_it_would_run_in_bash_here(env):
    recipe = "all:\n\t@echo f{1..2}\n"
    plant("here", {"plain.mk": f"SHELLCHECK = bash\n{recipe}", "bash.mk": f"SHELL := /bin/bash\n{recipe}"})
    env |= {"PARALLEL_SHELL": guarded_shell()}
    makes = "make -f bash.mk SHELL=ciro-sh; make -f plain.mk SHELL=ciro-sh"
    script = "parallel 'false &>/dev/null || echo {}' ::: failed; " + makes
    plain = run(env, "sh", "-c", "echo f{1..2}").stdout
    assert run(env, "sh", "-c", f"cd here; {script}").stdout == f"failed\nf1 f2\n{plain}"
    Path("here/Makefile").write_text("SHELL = /usr/bin/env bash -o pipefail # strict\nall:\n\tfalse | cat\n")
    assert "Error 1" in run(env, "make", "-C", "here", "SHELL=ciro-sh").stderr


def snakemake(env, rule, tree):
    plant("here", tree | {"Snakefile": f'rule one:\n    input: "in"\n    output: "out"\n{rule}', "in": "2\n1\n"})
    command = [f"{TOOLS}/snakemake", "--cores", "1", "--default-resources", "shell_exec='ciro-sh'"]
    return observe(command, "here", env | {"CIRO_SH": "--strict"})


@NEEDS_TOOLS
def test_a_real_tool_snakemake_shows_the_log_of_a_failed_rule(env):
    done = snakemake(env, '    log: "logs/one.log"\n    shell: "sort --bogus {input} >{output} 2> {log}"\n', {})
    assert done.code != 0 and "out" not in done.tree
    assert "unrecognized option" in done.stderr, done.stderr


@NEEDS_TOOLS
def test_a_real_tool_snakemake_gets_the_log_of_a_rule_that_succeeds(env):
    rule = '    log: "logs/one.log"\n    shell: "(echo sorting >&2; sort {input}) >{output} 2> {log}"\n'
    done = snakemake(env, rule, {})
    assert done.code == 0, done.stderr
    assert (done.tree["out"].content, done.tree["logs/one.log"].content) == (b"1\n2\n", b"sorting\n")


@NEEDS_TOOLS
def test_a_real_tool_snakemake_runs_a_script_or_is_refused_with_a_hint(env):
    script = "open(snakemake.output[0], 'w').write('done')\n"
    done = snakemake(env, '    script: "one.py"\n', {"one.py": script})
    if done.code == 0:
        assert done.tree["out"].content == b"done"
    else:
        assert hints(done.stderr) and "out" not in done.tree, done.stderr
