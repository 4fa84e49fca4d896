"""Waits until a node has all files of a service, for `compose up` and `compose adopt`."""

import time

from strongroom.cluster.cli.shared.arguments import DEFAULT_TIMEOUT_S
from strongroom.cluster.client.connection import PAUSE_S, Connection
from strongroom.cluster.client.output import ExitCode, announcing_delay, complain, say
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.printable import quote_as_text


@announcing_delay("the files to reach the node")
def await_files(
    connection: Connection, name: str, node: str, spec_number: int, given_s: float | None
) -> int:
    """Wait until `node` has all files of the service called `name`, and print the result.

    `spec_number` identifies the version of the service's settings to wait for. Returns the exit
    code DONE, or STILL_WAITING at the timeout. `given_s` is the value of `--timeout`, if any,
    which all services of a command share.
    """
    timeout_s = DEFAULT_TIMEOUT_S if given_s is None else given_s
    end_s = connection.wait_limit.begin(timeout_s, is_final=given_s is not None)
    while True:
        response = connection.send(api.list_tasks(name))
        local_task = next((task for task in response["tasks"] if task.get("node") == node), None)
        if local_task is not None and is_complete(local_task, spec_number):
            say(f"the files of {name} are on {node}")
            return ExitCode.DONE
        if connection.clock.monotonic_s() >= end_s:
            reason = _describe_obstacle(response, local_task, node)
            return complain(
                f"the files of {name} are not on {node} after {timeout_s:g} s: {reason}",
                ExitCode.STILL_WAITING,
            )
        time.sleep(PAUSE_S)


def is_complete(task: api.Task, spec_number: int) -> bool:
    """Return whether a task's node has reported having all files of spec `spec_number`.

    The result is False if the node is down.
    """
    if task.get("node_state") != "ready" or task.get("spec_number") != spec_number:
        return False
    # A failed update leaves the older files, which may be the same versions under other names.
    if task.get("files_error"):
        return False
    # The desired version of a damaged secret is not known.
    return all(
        reference.get("version_mounted") is not None
        and reference.get("version_mounted") == reference.get("version_desired")
        for reference in task["references"]
    )


def _describe_obstacle(response: api.TaskList, here: api.Task | None, node: str) -> str:
    """Return a message that explains why `node` does not have a service's files yet.

    `response` lists all the service's tasks. `here` is the task on `node`, or None if there is
    none.
    """
    if here is None:
        elsewhere = [str(task.get("node")) for task in response["tasks"]]
        return str(
            response.get("waiting")
            or f"the service is on {', '.join(elsewhere) or 'no node'}; is {node} this machine's "
            "name in `strongroom node ls`?"
        )
    if here.get("node_state") != "ready":
        return f"the node is {here.get('node_state')}; is strongroom-agent running?"
    return quote_as_text(here.get("error") or "") or "see `strongroom service ps`"
