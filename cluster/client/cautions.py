"""Builds the warnings that the command line and the web page show after a change; does no I/O.

Each function yields nothing if there is nothing to warn of.
"""

from collections.abc import Iterator

from strongroom.cluster.client.output import cell
from strongroom.cluster.client.rollout_report import describe_revoked
from strongroom.cluster.protocol import read_once
from strongroom.cluster.protocol.api import secrets
from strongroom.cluster.protocol.api.exposure import EvictionReport, NodeExposure, Receipt
from strongroom.cluster.protocol.api.hooks import LoginGap
from strongroom.cluster.protocol.api.labels import ReadOnceWarning
from strongroom.cluster.protocol.api.rotations import RotationStarted, ScheduleChanged
from strongroom.cluster.protocol.ids import FORMER_MANAGER
from strongroom.cluster.protocol.plurals import counted


def of_exposed_value(response: secrets.PrimarySet) -> Iterator[str]:
    """Warn if the value of the new primary version has leaked, or an evicted node knows it."""
    if holder := response.get("exposed_by"):
        known = f"node {holder} had when it was evicted"
        if holder == FORMER_MANAGER:
            known = "the cluster's old keys can decrypt"
        yield (
            f"secret {response.get('name')} must still be rotated: this is the same value that "
            f"{known}; give it a new one"
        )
    elif reason := response.get("must_rotate"):
        yield f"secret {response.get('name')} {reason}"


def of_urgent_repetition(response: secrets.SecretRotated, overlap_s: float | None) -> Iterator[str]:
    """Warn if an urgent rotation had the current value, which may be the leaked one by mistake."""
    if response.get("unchanged") and overlap_s == 0:
        yield (
            f"the value of secret {response['name']} was not replaced; if it has leaked, rotate "
            "again with a new one"
        )


def of_private_key(name: str, generator: str) -> Iterator[str]:
    """Yield advice on the file mode if a generated secret is a private key.

    Programs such as ssh refuse a key file with the default mode. `name` is the secret's name, and
    `generator` is the kind of value, such as "rsa".
    """
    if generator in {"rsa", "ed25519", "ssh-ed25519"}:
        yield (
            "ssh and PostgreSQL refuse a private key with the default file mode; give it to a "
            f"service with `--secret source={name},mode=0400`"
        )


def of_read_once(response: secrets.SecretRotated | RotationStarted) -> Iterator[str]:
    """Yield a warning if a rotated secret belongs to an application that reads it only once.

    For example, a database reads its password only when the database is created. It still expects
    the old password after the rotation.
    """
    replaces_leaked = bool(response.get("replaces_leaked"))
    return _describe_read_once(response["name"], response, replaces_leaked=replaces_leaked)


def _describe_read_once(
    name: str, response: ReadOnceWarning, *, replaces_leaked: bool
) -> Iterator[str]:
    undo = f"run `strongroom secret rollback {name}`; see docs/how-to/adopt.md#change-a-credential"
    if replaces_leaked:  # a plain rollback is refused
        undo = "see docs/how-to/rotate.md#after-a-leak"
    if response.get("read_once") == read_once.PASSWORD:
        yield (
            f"a database or account reads {name} only once, when it is created: unless you set "
            f"the new value there too, logins fail after the next restart; to undo this, {undo}"
        )
    elif response.get("read_once") == read_once.KEY and response.get("revokes_old_value"):
        yield (
            f"stored data may depend on the old value of {name}, which its hook revokes, and be "
            "unreadable after the next restart: follow the application's own procedure; see "
            f"docs/how-to/adopt.md#change-a-credential"
        )
    elif response.get("read_once") == read_once.KEY:
        yield (
            f"stored data may depend on the old value of {name}, and be unreadable after the next "
            f"restart: unless you are following the application's own procedure, {undo}"
        )


def of_next_rotation(secret: secrets.Secret) -> Iterator[str]:
    """Yield beforehand what `of_read_once` would warn of after a rotation of `secret`."""
    hook = schedule["hook"] if (schedule := secret.get("schedule")) else ""
    expected: ReadOnceWarning = {"revokes_old_value": bool(hook)}
    read_once.add_read_once_warning(expected, secret["labels"], hook, secret.get("keep", 0))
    return _describe_read_once(secret["name"], expected, replaces_leaked=False)


def of_suspended_schedule(secret: secrets.Secret) -> Iterator[str]:
    """Warn if a secret's schedule no longer runs, because the secret is labelled as a key."""
    schedule = secret.get("schedule")
    if schedule and schedule["every_s"] and not schedule["next_at"]:
        yield (
            f"the schedule of key {secret['name']} is suspended; remove it with `strongroom secret "
            f"update {secret['name']} --rotate-every-rm`"
        )


def of_scheduled_password(response: ScheduleChanged) -> Iterator[str]:
    """Yield a warning if a schedule will replace a password that a database reads only once."""
    name = response["name"]
    if response.get("read_once") == read_once.PASSWORD:
        yield (
            f"a database or account reads {name} only once, so logins may fail after its schedule "
            f"has replaced the value; to stop that, run `strongroom secret update {name} "
            "--rotate-every-rm --hook-rm`"
        )


def of_login_gap(response: LoginGap) -> Iterator[str]:
    """Yield a warning if a hook replaces an account's only password."""
    if response.get("login_gap"):
        yield (
            "this hook replaces the role's only password, so in each rotation a client's logins "
            "fail until it has the new one; a hook of type postgresql avoids that, see "
            "docs/how-to/hooks.md#postgresql"
        )


def of_rollback(response: secrets.SecretRolledBack) -> Iterator[str]:
    """Yield warnings if a secret was rolled back to a version that may be invalid or stolen."""
    if response.get("was_revoked"):
        by_hook = f"strongroom secret rotate {response.get('name')} --generate"
        yield describe_revoked(response.get("version"), response.get("repair", by_hook))
    yield from of_exposed_value(response)


def of_unrevoked(removed: secrets.SecretRemoved) -> Iterator[str]:
    """Yield a warning if a removed secret has versions that its hook has not revoked."""
    if versions := removed.get("not_revoked"):
        yield (
            f"version {cell(versions)} of secret {removed['name']} was not revoked by its hook: "
            "the third party may accept it until you revoke it there"
        )


def is_removed_secret(row: Receipt) -> bool:
    """Return whether a receipt refers to a secret that no longer exists."""
    return row.get("version_state") == "removed" and not row.get("config")


def of_removed_secrets(exposure: NodeExposure) -> Iterator[str]:
    """Warn if a node had secrets that no longer exist, and so cannot be rotated."""
    shown = (cell(row.get("secret")) for row in exposure["receipts"] if is_removed_secret(row))
    if names := sorted({*shown, *exposure.get("removed_left_out", ())}):
        yield (
            f"the node had secrets that have since been removed: {', '.join(names)}; removing a "
            "secret does not revoke it, so check that the external systems refuse these values"
        )


def of_damage(report: EvictionReport) -> Iterator[str]:
    """Warn if damaged records may have left an eviction incomplete."""
    if kinds := report.get("damaged"):
        yield (
            f"a record of kind {', '.join(kinds)} is damaged, so secrets of the node may still "
            "work; repeat this command after the repair, see docs/how-to/audit.md#integrity"
        )


def of_stranded_services(node: NodeExposure | EvictionReport) -> Iterator[str]:
    """Warn of the services that an eviction leaves without a node for one of their tasks."""
    if names := node.get("stranded"):
        yield (
            f"no other node can take over these services: {', '.join(map(cell, names))}; "
            "each lacks a task until a node that fits is ready"
        )


def of_lost_records(node: NodeExposure | EvictionReport) -> Iterator[str]:
    """Yield a warning if the list of secrets that a node received may be incomplete.

    That can happen after a restore or quorum recovery, which may lose the newest receipts.
    """
    if node.get("incomplete"):
        yield (
            "it is not known what else the node received: a restore or recovery may have lost "
            "records, and the node's own report may be missing or false; if it is compromised, "
            "also rotate what it got after the backup"
        )


def has_wiped(exposure: NodeExposure) -> bool:
    """Return whether an evicted node has confirmed that it deleted its files.

    The confirmation is stored per file. So the result is False for a node that had no files.
    """
    evicted_at = exposure.get("evicted_at")
    if evicted_at is None or exposure["held"]:
        return False
    return any((row.get("dropped_at") or "") >= evicted_at for row in exposure["receipts"])


def describe_wipe(exposure: NodeExposure) -> str:
    """Return a sentence that says whether an evicted node has deleted its files."""
    if has_wiped(exposure):
        return "its agent reported that it wiped all files"
    held = exposure["held"]
    if held == 0:
        return "no file is recorded as still on it; whether its agent wiped any is not known"
    return (
        f"its agent has not reported a wipe: it may keep {counted(held, 'file', separator='')} "
        "until it contacts a manager, or until their lease ends"
    )
