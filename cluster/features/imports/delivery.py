"""Waits until the nodes have the values of `secret import`, and their programs work with them."""

from argparse import Namespace
from collections.abc import Sequence
from typing import cast

from strongroom.cluster.cli.delivery.repeats import StoredChange, get_primary
from strongroom.cluster.cli.delivery.restarts import RestartWatch
from strongroom.cluster.cli.delivery.rollout import Change, follow
from strongroom.cluster.client import output
from strongroom.cluster.client.connection import Connection
from strongroom.cluster.features.imports.entry_checks import SHOWN
from strongroom.cluster.protocol.api import secrets as api
from strongroom.cluster.protocol.api.services import inspect_service
from strongroom.cluster.protocol.errors import NotFound
from strongroom.cluster.protocol.name_lists import join_first


def await_delivery(
    args: Namespace,
    connection: Connection,
    rotations: Sequence[Change],
    update: Change | None,
    unchanged: set[str],
) -> output.ExitCode:
    """Wait for the `rotations` and for the service's `update`, and return the exit code.

    Waiting ensures that a program started right after the import gets the new values. The secrets
    in `unchanged` count too, because an earlier run may have stored them and then failed.
    """
    restarts = RestartWatch(args, connection)
    failure = output.ExitCode.DONE
    # Managers retain only the last few rollouts that have ended, and an import can start hundreds.
    lost: dict[str, object] = {}
    for rotation in rotations:
        try:
            code = follow(args, connection, rotation, f"secret {rotation.name}", restarts=restarts)
        except NotFound:
            lost[rotation.name] = rotation.output["version"]
            continue
        if code is output.ExitCode.INTERRUPTED:
            return code
        failure = failure or code
        # Any of the new values may have ended the program, so each prints how to roll back.
        if code not in {output.ExitCode.DONE, output.ExitCode.STOPPED}:
            break
    lost_spec = 0
    if update is not None and not failure:
        try:
            failure = follow(
                args,
                connection,
                update,
                f"service {update.name}",
                service=update.name,
                restarts=restarts,
            )
        except NotFound:
            lost_spec = cast("int", update.output["spec_number"])
    if failure or args.detach or not (unchanged or lost or lost_spec):
        return failure
    listed = (secret for page in connection.pages(api.list_secrets()) for secret in page["secrets"])
    secrets = {
        secret["name"]: secret
        for secret in listed
        if secret["name"] in unchanged or secret["name"] in lost
    }
    undone = [
        f"secret {name}"
        for name in lost
        if name not in secrets or get_primary(secrets[name]) != lost[name]
    ]
    if lost_spec and connection.send(inspect_service(args.service))["spec_number"] != lost_spec:
        undone.append(f"service {args.service}")
    if undone:
        why = f"rolled back or changed again meanwhile: {join_first(undone, SHOWN)}"
        return output.complain(f"{why}; see `strongroom status`", output.ExitCode.STOPPED)
    stored = StoredChange(
        args, connection, args.service or "", spec_number=lost_spec, secrets=secrets.values()
    )
    return stored.confirm(restarts, may_have_failed=bool(lost or lost_spec))
