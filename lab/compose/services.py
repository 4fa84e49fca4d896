"""Creates the demo's example services, and checks that they work.

Red runs on both nodes, and calls itself over mutual TLS. Blue runs on node1, and is refused by red.
Twitter runs on node2, and calls a simulated third party's API with a credential.
"""

import json
from pathlib import Path
from typing import Any

from strongroom.lab.compose import bootstrap
from strongroom.lab.compose.bootstrap import BootstrapError, Cluster, ask, run, wait_until
from strongroom.lab.compose.calls import Calls, follow_logs

LAB = Cluster(("m1", "m2", "m3"), ("node1", "node2"), "etcd", 90.0, is_small=False, is_demo=True)
PASSWORDS = ("red-password", "blue-password")
CREDENTIAL = "twitter-credential"
"""The name of twitter's first secret. Each swap replaces it with a secret of another name."""
CREDENTIAL_FILE = "api-credential"
SERVICES = {
    "red": "--secret red-password --certificate --replicas 2",
    "blue": "--secret source=blue-password,target=password --certificate"
    " --constraint node.name==node1",
    "twitter": f"--secret source={CREDENTIAL},target={CREDENTIAL_FILE}"
    " --constraint node.name==node2",
}
"""The flags of `service create` for each example service."""
CERTIFICATE_LIFETIME_S = 30
"""Short enough to watch a renewal, and long enough for one to outlast the loss of a manager."""
SHORTEN_LIFETIME = ("strongroom", "ca", "update", "--service-ttl", f"{CERTIFICATE_LIFETIME_S}s")
THIRD_PARTY = ("python3", "-I", "/app/third_party_api.py")
CONSOLE = "/run/console/sock"
ISSUED = Path("/run/console/issued")
CALLS = 3
"""How many API calls the demo waits for, to check that the `twitter` service works."""


def list_names(noun: str) -> list[str]:
    """Return the names of all objects of a kind, such as "secret"."""
    return run("strongroom", noun, "ls", "--quiet").split()


def fetch_specs() -> dict[str, Any]:
    """Return the settings of each service, by name."""
    return {service["name"]: service["spec"] for service in ask("service", "ls")}


def fetch_credential_name() -> str:
    """Return the name of the secret that twitter has as its credential."""
    for file in fetch_specs()["twitter"]["references"]:
        if file["target"] == CREDENTIAL_FILE:
            return str(file["source"])
    raise BootstrapError(
        f"twitter has no file {CREDENTIAL_FILE}; run `docker compose exec operator strongroom"
        " service rm twitter`, and then the demo"
    )


def fetch_usage() -> tuple[list[int], int]:
    """Return the calls that the third party has accepted with each credential, and has refused."""
    try:
        usage = json.loads(run(*THIRD_PARTY, "usage", CONSOLE))
    except BootstrapError:
        raise BootstrapError(
            "the third party does not respond; run `docker compose up -d third-party`"
        ) from None
    return usage["accepted"], usage["refused"]


def store_credential(secret: str) -> None:
    """Get a new credential from the third party, and store it as the value of `secret`."""
    verb = "rotate" if secret in list_names("secret") else "create"
    ISSUED.unlink(missing_ok=True)
    try:
        LAB.change(*THIRD_PARTY, "issue", CONSOLE, str(ISSUED))
        LAB.change("strongroom", "secret", verb, secret, str(ISSUED))
    finally:
        ISSUED.unlink(missing_ok=True)


def create_services() -> None:
    """Create the secrets and services that are missing, and give red and blue certificates."""
    secrets, specs = list_names("secret"), fetch_specs()
    for name in PASSWORDS:
        if name not in secrets:
            LAB.change("strongroom", "secret", "create", name, "--generate", "password")
    if "twitter" not in specs:
        store_credential(CREDENTIAL)
    if not specs.get("red", {}).get("certificate"):
        LAB.change(*SHORTEN_LIFETIME)
    for name, flags in SERVICES.items():
        if name not in specs:
            LAB.change("strongroom", "service", "create", name, *flags.split())
        elif name != "twitter" and not specs[name]["certificate"]:
            add_certificate(name, specs[name]["constraints"])


def add_certificate(service: str, constraints: list[str]) -> None:
    """Give red or blue a certificate, and run red on both nodes, in a lab that has them without."""
    flags = ["--certificate"]
    if service == "red":
        flags += ["--replicas=2", *(f"--constraint-rm={constraint}" for constraint in constraints)]
    LAB.change("strongroom", "service", "update", service, *flags)


def watch_twitter() -> tuple[int, int]:
    """Wait for the `twitter` service's next API calls; return the counts (accepted, refused)."""

    def count_calls() -> tuple[int, int]:
        accepted, refused = fetch_usage()
        return sum(accepted), refused

    accepted_before, refused_before = count_calls()
    wait_until(
        lambda: sum(count_calls()) >= accepted_before + refused_before + CALLS,
        LAB.timeout_s,
        "twitter makes no calls; see `docker compose logs twitter`",
    )
    accepted, refused = count_calls()
    return accepted - accepted_before, refused - refused_before


def observe_twitter() -> str:
    """Check that the `twitter` service's API calls succeed, and return a line to print.

    The simulated API forgets its credentials when it restarts. So if the API refuses the calls,
    this function rotates the credential. Raises BootstrapError if that does not help.
    """
    accepted, refused = watch_twitter()
    if refused:
        bootstrap.say("the third party refuses twitter's credential, as after each of its restarts")
        store_credential(fetch_credential_name())
        accepted, refused = watch_twitter()
    if refused:
        raise BootstrapError("the third party refuses twitter; see `docker compose logs twitter`")
    return f"The third party accepted twitter's last {accepted} calls."


def observe_red() -> str:
    """Wait until red on node1 answers a call of red on node2, and return a line to print."""
    calls = Calls()
    for line in follow_logs(LAB.timeout_s, "red does not answer red"):
        calls.count(line)
        if calls.answered:
            break
    return "Red on node1 answered red on node2 over mutual TLS."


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
        f"  {task['node']}  {service:<8} holds {file['source']:<21} "
        f"version {file['version_mounted']}  /run/secrets/{file['target']}"
        for task in tasks
        for file in task["references"]
    ]
