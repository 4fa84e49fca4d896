"""Sets up the lab in containers with example secrets (`docker compose run --rm demo`).

The demo creates the cluster like bootstrap.py, and then creates the secrets and services. Each step
skips work that is already done, so running the demo again resumes an interrupted run or restarts a
stopped lab. To make restarts possible, the demo saves the unlock key on disk. The demo prints every
command that changes something, but never a secret value.

With the name of a claim, the demo then shows that claim (claims.py) instead of its summary. So such
a command also works in a lab that is stopped, or does not exist yet.

The demo has no access to Docker. It gets its status information from the managers, from the
simulated third-party API, and from red's log lines (calls.py).
"""

import argparse
import subprocess
import sys

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.dumps import forbid_dumps
from strongroom.lab.compose import bootstrap, services
from strongroom.lab.compose.bootstrap import (
    DEMO,
    SAVED_KEY,
    UNLOCK_KEY,
    BootstrapError,
    admin_socket,
    ask,
    state_of,
    wait_until,
)
from strongroom.lab.compose.claims import CLAIMS
from strongroom.lab.compose.services import LAB

# The page is started with `run`: after `up page`, `down --volumes` would leave that container, and
# the volume with the key.
NEXT_STEPS = f"""\
1. Everything is encrypted, and goes only where it is needed:
  {DEMO} distribution
2. Red talks only to red, while its certificates are renewed:
  {DEMO} applications
3. One `service update` swaps twitter's credential:
  {DEMO} third-party
Each service's calls, certificates and versions:
  docker compose logs --tail 8 red red-node2 blue twitter
Web page; open the address that this prints:
  docker compose run --rm --service-ports --use-aliases page
"""
KEY_IS_SAVED = """\
The unlock key is saved in the volume lab-operator, so that the demo can restart this lab.
Whoever can read Docker's disk can therefore decrypt the store: keep no real secret here.
"""
KEY_IS_NOT_SAVED = "The demo has no unlock key: after a stop, unlock the managers yourself.\n"
LAST_STEPS = """\
Stop: `docker compose down`. Delete, also the saved work of a class: add `--volumes`.
More: docs/tutorial/compose.md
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


def show_summary(twitter: str) -> None:
    """Print what runs where, and what to try next. `twitter` is the line about its calls."""
    files = [line for service in services.SERVICES for line in services.observe_files(service)]
    observed = "\n".join([observe_managers(), *files, services.observe_red(), twitter])
    key = KEY_IS_SAVED if SAVED_KEY.exists() else KEY_IS_NOT_SAVED
    sys.stdout.write(f"\n{observed}\n\n{NEXT_STEPS}\n{key}{LAST_STEPS}")


def main() -> int:
    """Set up any missing parts of the lab, show a claim or a summary, and return an exit code."""
    parser = argparse.ArgumentParser(prog=DEMO, description="Start the lab in containers.")
    parser.add_argument("claim", nargs="?", choices=CLAIMS, help="then show this claim")
    claim = parser.parse_args().claim
    try:
        with bootstrap.exclusively():
            start_cluster()
            services.create_services()
            twitter = services.observe_twitter()
            if claim:
                CLAIMS[claim]()
            else:
                show_summary(twitter)
    except (BootstrapError, OSError, subprocess.TimeoutExpired) as error:
        sys.stderr.write(f"demo: {error}\n")
        return 1
    except KeyboardInterrupt:
        again = f"{DEMO} {claim}" if claim else DEMO
        sys.stderr.write(f"\ndemo: interrupted; to continue, run `{again}`\n")
        return 130
    return 0


if __name__ == "__main__":
    forbid_dumps()
    sys.exit(main())
