"""Shell idioms work the same with and without `strongroom-agent exec`, except as documented.

Each test script prints the data it read, its exit codes, and the calling shell's final state. In a
script, `$RUN` is either empty or an `exec` prefix for one service; `$OTHER` is the same for a
second service. See docs/design/exec.md#in-scripts.
"""

import os
import signal
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

import pytest

from tests.harness.clusters.running import TIMEOUT_S, running_cluster

pytestmark = pytest.mark.needs_root

PLAIN, JOB, LOGS, LOGS_JOB = MODES = ("plain", "job", "logs", "logs-job")
PRELUDE = """
umask 077
mkdir -m 777 open
user() { setpriv --reuid 1500 --regid 1500 --clear-groups sh -c "$1"; }
echo 'until [ -e open/$1 ]; do sleep .02; done' >await; chmod 755 await
small_disk() { mkdir disk; mount -t tmpfs -o size=1m tmpfs disk; }
"""


class Idiom(NamedTuple):
    script: str
    result: str
    """The expected output without `exec`, and in each mode that `differences` does not list."""
    differences: Mapping[tuple[str, ...], str | None] = {}
    """The expected output in the modes that differ. None skips a mode in which the script hangs."""


IDIOMS = {
    "redirections": Idiom(
        """$RUN sh -c 'echo a; echo b >/dev/stderr; exit 7' >out 2>err
        echo $? $(cat out) $(cat err) $(stat -c %u:%g:%a out err)""",
        "7 a b 0:0:600 0:0:600",
    ),
    "positions in files": Idiom(
        """seq 3 >in; { echo first; $RUN head -n 1; echo rest; cat; } <in >out; cat out""",
        "first 1 rest 2 3",
    ),
    "appended bytes": Idiom(
        """head -c 3000000 /dev/urandom >in; echo old >out
        cat in | $RUN cat /dev/stdin >>out; echo $?; { echo old; cat in; } | cmp - out; echo $?""",
        "0 0",
    ),
    "full disk": Idiom(
        "small_disk; $RUN head -c 5000000 /dev/zero >disk/dump 2>err; echo $?; grep -c space err",
        "1 1",
        {MODES: "125 1"},
    ),
    "full disk after the program's last write": Idiom(
        "small_disk; $RUN head -c 1050000 /dev/zero >disk/dump; echo $? $(wc -c <disk/dump)",
        "1 1048576",
        {MODES: "125 1048576"},
    ),
    "full disk ends a job": Idiom(
        "small_disk; $RUN yes >disk/dump; echo $?",
        "1",
        {(JOB, LOGS_JOB): "125", (PLAIN, LOGS): None},
    ),
    "full disk behind standard error": Idiom(
        """small_disk
        $RUN sh -c 'head -c 2000000 /dev/zero >&2; test $? -lt 128 && echo done' 2>disk/log
        echo $?""",
        "done 0",
        {MODES: "done 125"},
    ),
    "full device": Idiom("$RUN echo a >/dev/full; echo $?", "1", {(LOGS, LOGS_JOB): "125"}),
    "closed pipe": Idiom(
        """$RUN sh -c 'echo 1; head -c 2000000 /dev/zero && touch open/done' 2>err | head -n 1
        echo ${PIPESTATUS[0]} $(ls open) $(wc -l <err)""",
        "1 141 0",
        {(LOGS,): "1 125 done 1"},
    ),
    "closed pipe of a silent program": Idiom(
        "echo a >in; chmod 644 in; $RUN tail -f in | head -n 1; echo ${PIPESTATUS[0]}",
        "a 141",
        {(LOGS,): None},
    ),
    "the caller's pipe": Idiom(
        """{ chown 1500 /dev/stdout; $RUN sh -c 'echo a >/dev/stdout'; user 'echo b >/dev/stderr'
        stat -L -c %u /dev/stdout; } 2>&1 | cat""",
        "a b 1500",
    ),
    "the other direction of a pipe": Idiom(
        """: | { $RUN true; stat -L -c %a /dev/stdin /dev/stdout; } | cat""",
        "600 600",
        {(PLAIN, JOB): "604 606", (LOGS, LOGS_JOB): "604 600"},
    ),
    "two services on one pipe": Idiom(
        """{ $RUN sh -c 'touch open/a; ./await b; echo a >/dev/stdout' &
        ./await a; $OTHER sh -c 'echo b >/dev/stdout'; touch open/b; wait; } | cat""",
        "b a",
    ),
    "named FIFOs": Idiom(
        """mkfifo in out; chown 1500:1500 in out; exec 4<>in; echo a >&4; cat out &
        $RUN sh -c 'head -n 1 /dev/stdin >/dev/stdout' <in >out; wait; stat -c %u:%g:%a in out""",
        "a 1500:1500:600 1500:1500:600",
    ),
    "two services on one named FIFO": Idiom(
        """mkfifo out; cat out & {
        $RUN sh -c 'touch open/a; ./await b; echo a >/dev/stdout' &
        ./await a
        $OTHER sh -c 'touch open/b; ./await c; echo b >/dev/stdout' &
        wait %2; touch open/c; } >out; wait; stat -c %u:%g:%a out""",
        "a b 0:0:600",
    ),
    "a named FIFO that its group uses": Idiom(
        """mkfifo -m 620 out; chgrp 1500 out; cat out &
        $RUN sh -c 'echo a >/dev/stdout; touch open/a; ./await b' >out &
        ./await a; user ': >out'; code=$?; touch open/b; wait; echo $code $(stat -c %g:%a out)""",
        "a 0 1500:620",
    ),
    "further descriptors": Idiom(
        """echo b >in; $RUN sh -c 'cat $0 || echo no; cat <&3 || echo no' <(echo a) 3<in""",
        "a b",
        {MODES: "no no"},
    ),
    "a private file as /dev/stdin": Idiom(
        "echo a >in; $RUN sh -c 'cat /dev/stdin || echo no; cat' <in", "a a", {MODES: "no a"}
    ),
    "seeking in the output": Idiom(
        """$RUN sh -c 'for to in /dev/stdout open/own; do
        printf ab >$to; printf c | dd of=$to conv=notrunc status=none; done' >out
        echo $(cat out) $(cat open/own)""",
        "cb cb",
        {MODES: "abc cb"},
    ),
    "/dev/stdout for reading and writing": Idiom(
        "$RUN sh -c '(echo a 1<>/dev/stdout) || echo no' | cat", "a"
    ),
    "both streams in order": Idiom(
        """$RUN sh -c 'exec sh -c "echo a >&2; echo b; echo c >&2" 2>&1' >out 2>&1; cat out""",
        "a b c",
    ),
    "closed stream": Idiom(
        """$RUN sh -c 'env echo a; echo $? >&2; (exec env echo a >&-) 2>&-; echo $? >&2' 2>err >&-
        grep -x '[0-9]*' err""",
        "1 1",
        {MODES: "0 1"},
    ),
}


@pytest.fixture(scope="module")
def agent():
    with running_cluster(agents=1) as cluster:
        cluster.create_secret("db", b"value")
        for uid, name in enumerate(("plain", "plain-2", "logs", "logs-2"), 24_501):
            cluster.create_service(name, uid, "db", logs=name.startswith("logs"))
        yield cluster.agents[0]


def run(script, **variables):
    """Run a bash script in a temporary directory and a private mount namespace.

    Return its standard output, with each run of whitespace replaced by one space.
    """
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)  # noqa: PTH101, S103  # the services work in it
        with subprocess.Popen(
            ["unshare", "--mount", "bash", "-c", PRELUDE + script],
            env={**os.environ, "LC_ALL": "C", **variables}, cwd=directory, text=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, start_new_session=True,
        ) as shell:  # fmt: skip
            try:
                return " ".join(shell.communicate(timeout=TIMEOUT_S)[0].split())
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.parametrize("name", IDIOMS)
def test_agent_exec_changes_the_behaviour_of_shell_scripts_only_as_documented(agent, name):
    script, result, differences = IDIOMS[name]
    expected = dict.fromkeys(("without exec", *MODES), result)
    expected |= {mode: other for modes, other in differences.items() for mode in modes}
    expected = {mode: output for mode, output in expected.items() if output is not None}
    found = {"without exec": run(script, RUN="", OTHER="")}
    for mode in expected.keys() & MODES:
        service = "logs" if mode in {LOGS, LOGS_JOB} else "plain"
        job = "--job" if mode in {JOB, LOGS_JOB} else ""
        command = f"{agent.argv[0]} exec --run-dir {agent.run_dir} {job} --service {service}"
        found[mode] = run(script, RUN=f"{command} --", OTHER=f"{command}-2 --")
    assert found == expected
