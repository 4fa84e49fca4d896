"""Creates a cluster in containers: initialises the first manager, and joins the other machines.

Two compose files run this script: docker-compose.yml for the lab, and
packaging/small-cluster/strongroom.yml for a cluster of one manager and one node. The script runs
the commands of docs/how-to/install.md#one-machine.

Join tokens and the unlock key are passed in separate tmpfs volumes, and never appear in a command
line or a log. A second run does only the missing steps, and never creates a cluster over existing
data.
"""

import argparse
import fcntl
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from strongroom.cluster.protocol.dumps import forbid_dumps

ADMIN = Path("/run/managers")
JOIN = Path("/run/join")
UNLOCK_KEY = Path("/run/unlock/key")
SAVED_KEY = Path("/var/lib/strongroom-operator/demo-unlock.key")
"""The file in which demo.py saves the unlock key on disk.

It is in the `operator` container's volume, which `docker compose down --volumes` deletes. That
command would miss a volume that only the demo uses.
"""
CONTEXT = "lab"
FIRST_ADMIN = "admin"
SMALL_COMPOSE = "./small-cluster compose"
SMALL_START = "./small-cluster start --key FILE"
LAB_KEY = "~/strongroom-lab.key"
DEMO = "docker compose run --rm demo"
# If the key cannot be read, no file is created; `set -C` protects the key of another lab.
SAVE_KEY = (
    f"(umask 077; set -C; key=$(docker compose exec -T m1 cat {UNLOCK_KEY})"
    f' && echo "$key" > {LAB_KEY})'
)
START_OVER = f"docker compose --profile page down --volumes; rm -f {LAB_KEY}"
SIDES = ("left", "right")
"""The first node gets the label `side=left`, and the second node gets `side=right`."""
PERIOD_S = 0.5
COMMAND_TIMEOUT_S = 120.0
TOKEN_MODE = 0o440
"""The file mode of a join token. The agent reads the file as a member of the volume's group."""


class BootstrapError(Exception):
    """The bootstrap cannot continue; the message says why and what to do."""


def run(*words: str) -> str:
    """Run a command and return its output; raise BootstrapError if it fails."""
    done = subprocess.run(
        words,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=COMMAND_TIMEOUT_S,
        check=False,
    )
    if done.returncode:
        raise BootstrapError(f"`{' '.join(words[:3])}` says: {done.stderr.strip()}")
    return done.stdout


def ask(*words: str) -> Any:  # noqa: ANN401  # JSON of some command
    """Run a `strongroom` command, and return its parsed JSON output."""
    return json.loads(run("strongroom", *words, "--format", "json"))


def say(text: str) -> None:
    """Print a line to the container's log."""
    sys.stdout.write(f"bootstrap: {text}\n")
    sys.stdout.flush()


def advise(*lines: str) -> None:
    """Print `lines` between separator lines, so they stand out in the combined container logs."""
    for line in ("=" * 80, *lines, "=" * 80):
        say(line)


@contextmanager
def exclusively() -> Iterator[None]:
    """Hold a file lock, so that only one bootstrap.py or demo.py runs at a time.

    A concurrent run could replace the unlock key.
    """
    directory = os.open(UNLOCK_KEY.parent, os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield
    finally:
        os.close(directory)


def wait_until(check: Callable[[], bool], timeout_s: float, otherwise: str) -> None:
    """Poll until `check()` is true. On timeout, raise `BootstrapError(otherwise)`."""
    end = time.monotonic() + timeout_s
    while not check():
        if time.monotonic() > end:
            raise BootstrapError(otherwise)
        time.sleep(PERIOD_S)


def admin_socket(manager: str) -> str:
    """Return the path of a manager's admin socket."""
    return str(ADMIN / manager / "admin.sock")


def state_of(manager: str) -> str:
    """Return a manager's state, or an empty string if it does not respond.

    `docker compose restart` starts this script while the managers stop and start. A manager reports
    `serving` until its engine has stopped, and `locked` until its engine has started again. Those
    moments are returned as `unavailable` and `unlocking`, so that no advice is based on them.
    """
    try:
        status = ask("status", "--admin-socket", admin_socket(manager))
    except BootstrapError:
        return ""
    if status["ready"] and "cluster" not in status:
        return "unavailable"
    is_trying_key = status["unlocks_by_itself"] and not status["not_unlocked_because"]
    if status["state"] == "locked" and is_trying_key:
        return "unlocking"
    return str(status["state"])


@dataclass(frozen=True, slots=True)
class Cluster:
    """The managers, nodes and settings of the cluster that the compose file defines."""

    managers: Sequence[str]
    nodes: Sequence[str]
    engine: str
    timeout_s: float
    is_small: bool
    """Whether the compose file is packaging/small-cluster/strongroom.yml."""
    is_demo: bool = False
    """Whether demo.py runs the setup. The demo prints its commands and saves the unlock key."""

    @property
    def compose(self) -> str:
        """The compose command for these containers, as shown in advice to the user."""
        return SMALL_COMPOSE if self.is_small else "docker compose"

    def change(self, *words: str) -> None:
        """Run a command that changes the cluster. If `is_demo` is set, print the command first."""
        if self.is_demo:
            sys.stdout.write(f"$ {shlex.join(words)}\n")
            sys.stdout.flush()
        run(*words)

    def token_of(self, manager: str) -> Path:
        """Return the path of the file in which the join token for `manager` is saved.

        If joining is interrupted, the retry needs the same token. The demo therefore saves it in a
        volume, which survives when the container is removed.
        """
        directory = SAVED_KEY.parent if self.is_demo else Path(tempfile.gettempdir())
        return directory / f"{manager}.token"

    def service_of(self, node: str) -> str:
        """Return the name of the compose service that runs the agent of `node`."""
        return "agent" if self.is_small else node


def wait_for_stable_state(cluster: Cluster, manager: str) -> str:
    """Wait until a manager's state is `empty`, `locked` or `serving`, and return it."""
    end = time.monotonic() + cluster.timeout_s
    while (state := state_of(manager)) not in {"empty", "locked", "serving"}:
        if time.monotonic() > end:
            if state == "unlocking":
                return "locked"  # which is no failure of the setup
            problem = f"is still {state}" if state else "does not answer on its admin socket"
            question = "" if state else " Is it in the compose file, and up?"
            raise BootstrapError(
                f"manager {manager} {problem}; nothing was changed.{question} See"
                f" `{cluster.compose} logs {manager}`, then start bootstrap again"
            )
        time.sleep(PERIOD_S)
    return state


def create_cluster(cluster: Cluster, states: Mapping[str, str]) -> None:
    """Create the cluster on the first manager, unless that manager already has data.

    `states` maps each manager's name to its state, such as "empty". Raises BootstrapError if the
    first manager is empty but another has data.
    """
    first = cluster.managers[0]
    with_data = [name for name in cluster.managers if states[name] != "empty"]
    if states[first] != "empty":
        return
    if with_data:
        raise BootstrapError(
            f"{first} is empty, but a cluster's data is on {' and '.join(with_data)}; nothing"
            " was changed. See docs/how-to/managers.md#a-manager-is-lost, or start over "
            "with `down -v`"
        )
    # No cluster exists, so an old unlock key is useless.
    UNLOCK_KEY.unlink(missing_ok=True)
    SAVED_KEY.unlink(missing_ok=True)
    key = SAVED_KEY if cluster.is_demo else UNLOCK_KEY
    words = ("--engine", cluster.engine, "--context", CONTEXT, "--unlock-key-file", str(key))
    remove_context()
    cluster.change("strongroom", "init", "--admin-socket", admin_socket(first), *words)
    if cluster.is_demo:
        return
    say(f"{first} created a cluster; the unlock key is in memory, in {UNLOCK_KEY} of each manager")
    if cluster.is_small:
        say(f"save it now, outside the checkout:  {SMALL_START}")


def remove_context() -> None:
    """Remove the `strongroom` CLI context of the cluster's first admin, if the context exists."""
    if CONTEXT in run("strongroom", "context", "ls", "--quiet").split():
        run("strongroom", "context", "rm", CONTEXT)


def ensure_context(cluster: Cluster) -> None:
    """Make sure that `strongroom` commands can log in as the cluster's first admin.

    The admin's certificate can be missing, expired, or invalid after a restore. So this function
    tries a command. If that fails, it creates a new certificate and context.
    """
    try:
        known_nodes()
    except BootstrapError:
        socket = ("--admin-socket", admin_socket(cluster.managers[0]))
        renew = ("strongroom", "operator", "renew", FIRST_ADMIN, "--context", CONTEXT, *socket)
        run(*renew)  # if this cannot work, the context stays
        remove_context()  # with its newest revision, which a restored store may never reach
        run(*renew)


def join_managers(cluster: Cluster, states: Mapping[str, str]) -> None:
    """Add the managers whose state is `empty` or `interrupted` to the cluster.

    Each manager uses its own join token.
    """
    first, *others = cluster.managers
    for manager in others:
        token = cluster.token_of(manager)
        if states[manager] == "empty":
            if not UNLOCK_KEY.exists():
                raise BootstrapError(
                    f"{manager} is empty, and the unlock key is gone from memory: join it by hand,"
                    " see docs/tutorial/compose.md#errors"
                )
            token.unlink(missing_ok=True)
            role = ("--role", "manager")
            cluster.change("strongroom", "token", "create", *role, "--output", str(token))
        if states[manager] in {"empty", "interrupted"}:
            by = ("--token-file", str(token), "--unlock-key-file", str(UNLOCK_KEY))
            where = ("--admin-socket", admin_socket(manager), "--manager", f"{first}:7444")
            cluster.change("strongroom", "join", *where, *by)
            say(f"{manager} joined")
        token.unlink(missing_ok=True)


def known_nodes() -> dict[str, Any]:
    """Return each node as `node ls` shows it, by name."""
    return {str(node["name"]): node for node in ask("node", "ls")}


def is_ready(node: str) -> bool:
    """Return whether a node has joined and is connected."""
    return bool(known_nodes().get(node, {}).get("state") == "ready")


def has_identity(cluster: Cluster, node: str) -> bool:
    """Return whether the agent of `node` has joined a cluster before.

    The node's join_and_run.sh reports that in a file. Raises BootstrapError if the file does not
    appear in time.
    """
    report = JOIN / node / "agent-state"
    wait_until(
        lambda: report.exists() and report.read_text().endswith("\n"),
        cluster.timeout_s,
        f"{node} does not run; see `{cluster.compose} logs {cluster.service_of(node)}`",
    )
    return report.read_text().strip() == "joined"


def admit_nodes(cluster: Cluster) -> None:
    """Give a join token to each node that has not joined, and wait until the nodes are ready.

    After a restore, the cluster already lists the nodes from the backup. There are two cases:

    - The node's container has a fresh agent. The listed node is removed, and the agent joins.
    - The agent has joined before, so it may have secrets that the backup lacks. This function skips
      the node. An operator must check and admit it.
    """
    known = known_nodes()
    labels: dict[str, dict[str, str]] = {}
    for node, side in zip(cluster.nodes, SIDES, strict=False):
        before = known.get(node, {})
        if before.get("waits_for_admission"):
            if has_identity(cluster, node):
                say(f"{node} keeps its files, and waits for admission")
                if not cluster.is_small:  # its script prints these steps
                    say("check `strongroom backup lost`, then admit it:")
                    say(f"  {cluster.compose} exec operator strongroom node admit {node}")
                continue
            cluster.change("strongroom", "node", "rm", "--yes", node)
            say(f"{node} of the backup is removed; the agent here takes its place")
        if not before or before.get("waits_for_admission"):
            write_join_token(cluster, node)
            say(f"{node} has a join token")
        labels[node] = {"side": side, **before.get("labels", {})}
    for node, wanted in labels.items():
        wait_until(
            partial(is_ready, node),
            cluster.timeout_s,
            f"{node} is not ready; see `{cluster.compose} logs {cluster.service_of(node)}`. If it"
            f" waits for a token, run `strongroom node rm {node}`. Then start bootstrap again",
        )
        if wanted != known_nodes()[node]["labels"]:
            flags = [f"--label-add={key}={value}" for key, value in wanted.items()]
            cluster.change("strongroom", "node", "update", node, *flags)
        say(f"{node} is connected")


def write_join_token(cluster: Cluster, node: str) -> None:
    """Write a node's single-use join token to the volume that only its agent reads."""
    token, place = JOIN / node / ".token", JOIN / node / "token"
    token.unlink(missing_ok=True)
    worker = ("--role", "worker", "--name", node, "--ttl", "15m", "--output", str(token))
    cluster.change("strongroom", "token", "create", *worker)
    token.chmod(TOKEN_MODE)
    # The agent must never see a partly written token.
    token.rename(place)


def show_unlock_steps(cluster: Cluster, states: Mapping[str, str]) -> None:
    """Print how to unlock the managers whose state in `states` is `locked`.

    Deleting the lab is advised only if no manager is unlocked or may still unlock itself.
    """
    locked = [manager for manager, state in states.items() if state == "locked"]
    lines = []
    for manager in locked:
        unlock = f"docker compose exec -T {manager} strongroom unlock --detach < {LAB_KEY}"
        lines += [
            f"{manager} is locked, as after every full stop. Its data is untouched. Unlock it:",
            f"  {SMALL_START if cluster.is_small else unlock}",
        ]
    if cluster.is_small:
        for line in lines:
            say(line)
    elif SAVED_KEY.exists() and not cluster.is_demo:
        advise(
            "The managers are locked. The demo has saved their key, and unlocks them:", f"  {DEMO}"
        )
    elif UNLOCK_KEY.exists() and not cluster.is_demo:
        retry = "The key in memory has not worked yet, and is tried again. For the reason, see:"
        advise(*lines, retry, f"  docker compose logs {' '.join(locked)}")
    elif {"starting", "waiting", "serving"} & set(states.values()):
        advise(*lines)
    else:
        lost = "Without the key, nothing opens this lab. To delete it and start over:"
        advise(*lines, lost, f"  {START_OVER}", f"  {DEMO}")


def show_next_steps(cluster: Cluster) -> None:
    """Print that the cluster is up.

    If a lab's unlock key exists only in memory, also print how to save it.
    """
    say(f"the cluster is up; {cluster.compose} exec operator strongroom status")
    if not cluster.is_small and UNLOCK_KEY.exists() and not SAVED_KEY.exists():
        advise(
            "The unlock key is only in memory.",
            "Ctrl-C, `stop`, `down` or a reboot loses it, and the lab.",
            "Save it now, from another terminal in this directory:",
            f"  {SAVE_KEY}",
            "Or let the demo save it in a volume, and give the services their secrets:",
            f"  {DEMO}",
        )


def complete_setup(cluster: Cluster) -> None:
    """Run the missing steps of the cluster's setup.

    If any manager is locked, prints how to unlock it instead. Raises BootstrapError then if another
    manager has not joined yet.
    """
    states = {manager: wait_for_stable_state(cluster, manager) for manager in cluster.managers}
    if "locked" in states.values():
        show_unlock_steps(cluster, states)
        if empty := [manager for manager, state in states.items() if state == "empty"]:
            raise BootstrapError(
                f"{' and '.join(empty)} hold no data; unlock the others, then start bootstrap again"
            )
        return
    create_cluster(cluster, states)
    ensure_context(cluster)
    join_managers(cluster, states)
    admit_nodes(cluster)
    show_next_steps(cluster)


def main() -> int:
    """Parse the arguments, set up the cluster, and return an exit code."""
    parser = argparse.ArgumentParser(description="Create the cluster of a compose file, once.")
    parser.add_argument("--managers", nargs="+", default=["m1", "m2", "m3"], metavar="NAME")
    parser.add_argument("--nodes", nargs="+", default=["node1", "node2"], metavar="NAME")
    parser.add_argument("--engine", choices=("sqlite", "etcd"), default="etcd")
    parser.add_argument("--patience", type=float, default=90.0, metavar="SECONDS")
    parser.add_argument("--small", action="store_true", help="m1 on SQLite and node1")
    parser.add_argument("--agents", type=int, metavar="COUNT", help="how many nodes (default: all)")
    args = parser.parse_args()
    if args.small:
        args.managers, args.nodes, args.engine = ["m1"], ["node1"], "sqlite"
    nodes = args.nodes[: args.agents]
    cluster = Cluster(args.managers, nodes, args.engine, args.patience, args.small)
    try:
        with exclusively():
            complete_setup(cluster)
    except (BootstrapError, OSError, subprocess.TimeoutExpired) as error:
        sys.stderr.write(f"bootstrap: {error}\n")
        return 1
    return 0


if __name__ == "__main__":
    forbid_dumps()
    sys.exit(main())
