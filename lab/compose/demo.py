"""Sets up the lab in containers with example secrets (`docker compose run --rm demo`).

The demo creates the cluster like bootstrap.py, and then creates the secrets and services. Each step
skips work that is already done, so running the demo again resumes an interrupted run or restarts a
stopped lab. To make restarts possible, the demo saves the unlock key on disk. The demo prints every
command that changes something, but never a secret value.

The demo has no access to Docker. It gets its status information from the managers and from the
simulated third-party API.
"""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.dumps import forbid_dumps
from strongroom.lab.compose import bootstrap
from strongroom.lab.compose.bootstrap import (
    DEMO,
    SAVED_KEY,
    UNLOCK_KEY,
    BootstrapError,
    Cluster,
    admin_socket,
    ask,
    run,
    state_of,
    wait_until,
)

LAB = Cluster(("m1", "m2", "m3"), ("node1", "node2"), "etcd", 90.0, is_small=False, is_demo=True)
PASSWORDS = ("red-password", "blue-password")
CREDENTIAL = "twitter-credential"
SERVICES = {
    "red": ("red-password", "node1"),
    "blue": ("source=blue-password,target=password", "node1"),
    "twitter": (f"source={CREDENTIAL},target=api-credential", "node2"),
}
"""Maps each example service to its `--secret` argument and the node that it runs on."""
THIRD_PARTY = ("python3", "-I", "/app/third_party_api.py")
CONSOLE = "/run/console/sock"
ISSUED = Path("/run/console/issued")
CALLS = 3
"""How many API calls the demo waits for, to check that the `twitter` service works."""
ROTATE = "docker compose exec -T operator strongroom secret rotate red-password --generate password"
# After `up page`, `down --volumes` would leave that container, and the volume with the key.
NEXT_STEPS = f"""\
Web page; open the address that this prints:
  docker compose run --rm --service-ports --use-aliases page
Try an attack, as root in red's container:
  docker compose exec -T --user 0 red python3 -I /app/attacker.py file /run/secrets/red-password
Try a rotation:
  {ROTATE}
Try a rotation without one of the managers:
  docker compose kill m1
  {ROTATE}
  docker compose start m1
"""
KEY_IS_SAVED = """\
The unlock key is saved in the volume lab-operator, so that the demo can restart this lab.
Whoever can read Docker's disk can therefore decrypt the store: keep no real secret here.
"""
KEY_IS_NOT_SAVED = "The demo has no unlock key: after a stop, unlock the managers yourself.\n"
LAST_STEPS = """\
Stop: `docker compose down`. Delete: add `--volumes`. More: docs/tutorial/compose.md
"""


def unlock_managers() -> dict[str, str]:
    """Unlock all locked managers, and return the state of every manager by name.

    - `serving`: the manager is a working member of the cluster.
    - `empty`: it has not joined.
    - `interrupted`: it began to join, and must try again.
    """
    states: dict[str, str] = {}
    tried: set[str] = set()

    def are_stable() -> bool:
        states.update({manager: state_of(manager) for manager in LAB.managers})
        locked = [manager for manager, state in states.items() if state == "locked"]
        if locked and not SAVED_KEY.exists():
            if {"", "unlocking", "unavailable"} & set(states.values()):
                return False  # the advice must name every locked manager
            bootstrap.show_unlock_steps(LAB, states)
            raise BootstrapError("this lab was started without the demo, which has no key for it")
        for manager in locked:
            if manager in tried and LAB.token_of(manager).exists():
                states[manager] = "interrupted"
            else:
                unlock(manager)
                tried.add(manager)
        return set(states.values()) <= {"empty", "serving", "interrupted"}

    wait_until(
        are_stable,
        LAB.timeout_s,
        "a manager does not start; see `docker compose logs m1 m2 m3`",
    )
    return states


def unlock(manager: str) -> None:
    """Unlock `manager` with the unlock key that the demo saved on disk."""
    socket, key = ("--admin-socket", admin_socket(manager)), ("--unlock-key-file", str(SAVED_KEY))
    try:
        LAB.change("strongroom", "unlock", "--detach", *socket, *key)
    except BootstrapError:
        # It may have just unlocked itself, or its join may be incomplete.
        if state_of(manager) == "locked" and not LAB.token_of(manager).exists():
            bootstrap.show_unlock_steps(LAB, {manager: "locked"})
            raise


def start_cluster() -> None:
    """Create or unlock the cluster, and wait for its nodes."""
    if UNLOCK_KEY.exists():  # a lab that `up` created has its key only there
        durable.replace_and_erase(SAVED_KEY, UNLOCK_KEY.read_bytes())
    states = unlock_managers()
    bootstrap.create_cluster(LAB, states)
    if SAVED_KEY.exists():  # for managers that join, or return after a kill
        durable.replace(UNLOCK_KEY, SAVED_KEY.read_bytes())
    bootstrap.ensure_context(LAB)
    try:
        bootstrap.join_managers(LAB, states)
    except BootstrapError:
        failed = "A manager has not joined. Run the demo again, or delete the lab first:"
        bootstrap.advise(failed, f"  {bootstrap.START_OVER}")
        raise
    bootstrap.admit_nodes(LAB)


def fetch_usage() -> tuple[int, int]:
    """Return how many calls the third party has accepted, and how many it has refused."""
    try:
        usage = json.loads(run(*THIRD_PARTY, "usage", CONSOLE))
    except BootstrapError:
        raise BootstrapError(
            "the third party does not respond; run `docker compose up -d third-party`"
        ) from None
    return sum(usage["accepted"]), usage["refused"]


def store_credential(verb: str) -> None:
    """Get a new credential from the third party, and store it as the `twitter` service's secret.

    `verb` is the `strongroom secret` subcommand to use: "create" or "rotate".
    """
    ISSUED.unlink(missing_ok=True)
    try:
        LAB.change(*THIRD_PARTY, "issue", CONSOLE, str(ISSUED))
        LAB.change("strongroom", "secret", verb, CREDENTIAL, str(ISSUED))
    finally:
        ISSUED.unlink(missing_ok=True)


def create_services() -> None:
    """Create the secrets and services that are missing."""
    secrets = run("strongroom", "secret", "ls", "--quiet").split()
    for name in PASSWORDS:
        if name not in secrets:
            LAB.change("strongroom", "secret", "create", name, "--generate", "password")
    if CREDENTIAL not in secrets:
        store_credential("create")
    services = run("strongroom", "service", "ls", "--quiet").split()
    for name, (reference, node) in SERVICES.items():
        if name not in services:
            flags = ("--secret", reference, "--constraint", f"node.name=={node}")
            LAB.change("strongroom", "service", "create", name, *flags)


def watch_calls() -> tuple[int, int]:
    """Wait for the `twitter` service's next API calls; return the counts (accepted, refused)."""
    accepted_before, refused_before = fetch_usage()
    wait_until(
        lambda: sum(fetch_usage()) >= accepted_before + refused_before + CALLS,
        LAB.timeout_s,
        "twitter makes no calls; see `docker compose logs twitter`",
    )
    accepted, refused = fetch_usage()
    return accepted - accepted_before, refused - refused_before


def observe_twitter() -> str:
    """Check that the `twitter` service's API calls succeed, and return a line to print.

    The simulated API forgets its credentials when it restarts. So if the API refuses the calls,
    this function rotates the credential. Raises BootstrapError if that does not help.
    """
    accepted, refused = watch_calls()
    if refused:
        bootstrap.say("the third party refuses twitter's credential, as after each of its restarts")
        store_credential("rotate")
        accepted, refused = watch_calls()
    if refused:
        raise BootstrapError("the third party refuses twitter; see `docker compose logs twitter`")
    return f"The third party accepted twitter's last {accepted} calls."


def has_files(task: dict[str, Any]) -> bool:
    """Return whether a task's node is connected and has mounted the desired secret versions."""
    is_current = all(
        file["version_mounted"] == file["version_desired"] for file in task["references"]
    )
    return is_current and task["node_state"] == "ready" and not task["error"]


def observe_files(service: str) -> list[str]:
    """Wait until a service's secret files are delivered, and return a summary line per file."""
    tasks: list[dict[str, Any]] = []

    def are_delivered() -> bool:
        tasks[:] = ask("service", "ps", service)
        return bool(tasks) and all(map(has_files, tasks))

    wait_until(
        are_delivered,
        LAB.timeout_s,
        f"{service} lacks its files; see"
        f" `docker compose exec operator strongroom service ps {service}`",
    )
    return [
        f"  {task['node']}  {service:<8} holds {file['source']:<19}"
        f"version {file['version_mounted']}  /run/secrets/{file['target']}"
        for task in tasks
        for file in task["references"]
    ]


def observe_managers() -> str:
    """Wait until all managers are ready, and return a summary line."""

    def are_ready() -> bool:
        ready = {
            manager["name"] for manager in ask("status")["managers"] if manager["state"] == "ready"
        }
        return ready >= set(LAB.managers)

    wait_until(
        are_ready,
        LAB.timeout_s,
        "a manager is not ready; see `docker compose exec operator strongroom status`",
    )
    return f"The lab is running. The managers {', '.join(LAB.managers)} are ready."


def main() -> int:
    """Set up any missing parts of the demo lab, print a summary, and return an exit code."""
    try:
        with bootstrap.exclusively():
            start_cluster()
            create_services()
            twitter = observe_twitter()
        files = [line for service in SERVICES for line in observe_files(service)]
        observed = "\n".join([observe_managers(), *files, twitter])
    except (BootstrapError, OSError, subprocess.TimeoutExpired) as error:
        sys.stderr.write(f"demo: {error}\n")
        return 1
    except KeyboardInterrupt:
        sys.stderr.write(f"\ndemo: interrupted; to continue, run `{DEMO}`\n")
        return 130
    key = KEY_IS_SAVED if SAVED_KEY.exists() else KEY_IS_NOT_SAVED
    sys.stdout.write(f"\n{observed}\n\n{NEXT_STEPS}\n{key}{LAST_STEPS}")
    return 0


if __name__ == "__main__":
    forbid_dumps()
    sys.exit(main())
