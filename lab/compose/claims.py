"""Shows the architecture's three claims in the running demo, one for each `demo CLAIM`.

Each function prints what it does and what it sees, and raises BootstrapError if the claim does not
hold. None depends on another, or on an earlier run of itself.
"""

import sys
from pathlib import Path

from strongroom.lab.apps import third_party_api
from strongroom.lab.compose import services
from strongroom.lab.compose.bootstrap import BootstrapError, ask, run, wait_until
from strongroom.lab.compose.calls import CALLER, SEE_LOGS, SERVER, Calls, follow_logs
from strongroom.lab.compose.services import CONSOLE, CREDENTIAL, CREDENTIAL_FILE, LAB, THIRD_PARTY
from strongroom.lab.probes import disk_search

STORES = Path("/run/stores")
"""Has each manager's data directory, mounted read-only."""
PEER_PORT = 7445
"""etcd stores each member's address with this port, in plaintext."""
LONGEST_WATCHED_LIFETIME_S = 60


def tell(*lines: str) -> None:
    """Print lines for the user."""
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    sys.stdout.flush()


def show_encryption() -> None:
    """Show that a secret is encrypted on the managers' disks, and reaches only its own node."""
    _search_stores()
    tell("", "A node receives only the secrets of the services that are placed on it:")
    secrets = services.list_names("secret")
    for node in LAB.nodes:
        command = ("strongroom", "node", "exposure", node, "--quiet")
        received = run(*command).split()
        never = [name for name in secrets if name not in received]
        tell(f"$ {' '.join(command)}", f"  {node} has received: {', '.join(received)}")
        tell(f"  It has never received: {', '.join(never) or '-'}")


def _search_stores() -> None:
    """Search the managers' files for twitter's credential, and for a control that is no secret."""
    tell("", "Searching the managers' disks for twitter's credential, also in hex and base64.")
    credentials = _fetch_valid_credentials()
    wanted = {Path(str(number)): value.encode() for number, value in enumerate(credentials)}
    control = Path("control")
    for manager in LAB.managers:
        wanted[control] = f"{manager}:{PEER_PORT}".encode()
        found, size = disk_search.search([STORES / manager], wanted)
        sources = {source for source, _form in found}
        if sources - {control}:
            raise BootstrapError(f"twitter's credential is readable on the disk of {manager}")
        if control not in sources:
            raise BootstrapError(f"the search of {manager} proves nothing: it missed the control")
        tell(f"  {manager}: not in {size / 1e6:.0f} MB")
    tell("The search works: it found each manager's address, which etcd keeps outside the records.")


def show_certificates() -> None:
    """Show red's calls until both ends have renewed their certificates, and blue's refusals."""
    lifetime_s = max(ca.get("service_ttl_s", 0) for ca in ask("ca", "ls"))
    if lifetime_s > LONGEST_WATCHED_LIFETIME_S:
        raise BootstrapError(
            f"certificates last {lifetime_s:.0f} s in this lab, too long to wait for a renewal;"
            f" run `docker compose exec operator {' '.join(services.SHORTEN_LIFETIME)}`, and"
            " `docker compose down`"
        )
    tell(
        "",
        f"{CALLER} calls {SERVER}, which runs on node1 beside blue.",
        f"Certificates last {lifetime_s:.0f} s here. Watching both logs until both are renewed:",
    )
    calls = Calls()
    for line in follow_logs(LAB.timeout_s, "no renewal was seen, or blue made no call"):
        tell(f"  {line.container:<9} | {line.text}")
        calls.count(line)
        if calls.failed or calls.blue_answered:
            problem = "a call of red failed" if calls.failed else "red answered blue"
            raise BootstrapError(f"{problem}; {SEE_LOGS}")
        if calls.are_both_renewed and calls.blue_refused:
            break
    tell(
        f"Both certificates were renewed, and red answered all {calls.answered} calls of red.",
        "It refused every call of blue, whose certificate is valid but has another name.",
    )


def show_swap() -> None:
    """Give twitter a new credential by `service update`, and revoke the old one."""
    old = services.fetch_credential_name()
    number = old.removeprefix(f"{CREDENTIAL}-")
    new = f"{CREDENTIAL}-{int(number) + 1 if number.isdecimal() else 2}"
    _, refused_before = services.fetch_usage()
    earlier = set(_fetch_valid_credentials())

    tell("", "Before the swap:", *services.observe_files("twitter"))
    tell("The third party issues a second credential, which becomes a new secret:")
    services.store_credential(new)
    tell("One update puts it in the place of the old one. Nobody touches the node:")
    replace = ("--secret-rm", old, "--secret-add", f"source={new},target={CREDENTIAL_FILE}")
    LAB.change("strongroom", "service", "update", "twitter", *replace)
    wait_until(
        lambda: services.fetch_usage()[0][-1] > 0,
        LAB.timeout_s,
        "twitter does not use the new credential; see `docker compose logs twitter`",
    )
    tell("Twitter calls with the new credential, so the old one can be revoked:")
    LAB.change(*THIRD_PARTY, "revoke", CONSOLE)
    if not _is_used_by_others(old):
        # A rollback of twitter would bring back the revoked credential.
        LAB.change("strongroom", "secret", "rm", old, "--drop-rollback")

    services.watch_twitter()
    accepted, refused = services.fetch_usage()
    if refused > refused_before:
        raise BootstrapError("the third party refused twitter; see `docker compose logs twitter`")
    if earlier.intersection(_fetch_valid_credentials()):
        raise BootstrapError("the third party still accepts the old credential; run this again")
    tell(
        "After the swap:",
        *services.observe_files("twitter"),
        f"The third party accepted {accepted[-1]} calls with the new credential, and refused none.",
        "It no longer accepts the old credential.",
    )


def _fetch_valid_credentials() -> list[str]:
    """Ask the third party, which knows what it issued. Strongroom gives an operator no value."""
    valid: list[str] = third_party_api.ask(CONSOLE, do="valid")["valid"]
    return valid


def _is_used_by_others(secret: str) -> bool:
    """Return whether a service other than twitter has `secret`, now or after a rollback."""
    others = (service for service in ask("service", "ls") if service["name"] != "twitter")
    specs = (service[which] for service in others for which in ("spec", "previous_spec"))
    return any(file["source"] == secret for spec in specs if spec for file in spec["references"])


CLAIMS = {
    "distribution": show_encryption,
    "applications": show_certificates,
    "third-party": show_swap,
}
"""The claims have the same names as in the tour's `--only`."""
