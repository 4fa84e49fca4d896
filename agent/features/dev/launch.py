"""The variant of `strongroom-agent exec` that is used inside `strongroom dev`.

It works without root, and creates no mount points in the host's /run.

If the agent lacks permission to mount, the program runs as the calling user. It can then read the
files of all services. For convenience, its own files still appear in /run/secrets, provided that
user namespaces are available. Standard library only.
"""

import os
import pwd
from contextlib import suppress
from pathlib import Path

from strongroom.agent.features.dev import namespaces
from strongroom.agent.features.dev.search_path import build_path
from strongroom.agent.features.dev.supervised import run_supervised
from strongroom.agent.output import note
from strongroom.agent.programs.final_program import DEFAULT_PATH, replace_process
from strongroom.agent.programs.launch import RUNTIME_DIRECTORY, SECRETS_DIRECTORY, Launch
from strongroom.agent.programs.sandbox import exec_service
from strongroom.cluster.protocol import dev_paths


def exec_in_dev(launch: Launch, *, is_unisolated: bool) -> int:
    """Run a service's program in `strongroom dev`, and return the program's exit code.

    `strongroom-agent` is added to the program's PATH. `is_unisolated` means that the agent lacks
    permission to mount. The program then runs as the calling user, without a sandbox.
    """
    environment = dict(launch.environment or {})
    if environment["PATH"] == DEFAULT_PATH:
        environment["PATH"] = build_path(launch, is_unisolated=is_unisolated)
    installed = Path(dev_paths.get_dev_directory(), dev_paths.PROGRAMS, "strongroom-agent")
    environment["PATH"] += f":{installed.resolve().parent}"
    launch = launch._replace(environment=environment, prepare_run=namespaces.make_run_private)
    if is_unisolated and launch.watches:
        return run_supervised(lambda: _exec_unisolated(launch), launch.watches)
    return _exec_unisolated(launch) if is_unisolated else exec_service(launch)


def _exec_unisolated(launch: Launch) -> int:
    """Run the service's program as the calling user, without a sandbox.

    The program replaces this process. This function returns an exit code only if the program cannot
    be started.
    """
    environment = dict(launch.environment or {})
    for variable in ("USER", "LOGNAME"):
        if environment.get(variable) == launch.user_name:
            with suppress(KeyError):  # the program has the caller's uid, not the service's
                environment[variable] = pwd.getpwuid(os.geteuid()).pw_name
    if namespaces.can_enter_user_namespace():
        namespaces.enter_user_namespace()
        namespaces.bind(launch.mount_path, Path(SECRETS_DIRECTORY))
        namespaces.bind(launch.workload_socket.parent, Path(RUNTIME_DIRECTORY))
    else:
        note(
            f"exec: this machine allows no user namespace, so the files are not in "
            f"{SECRETS_DIRECTORY} but in {launch.mount_path}"
        )
        environment[dev_paths.VARIABLE] = dev_paths.get_dev_directory()
        environment[dev_paths.SERVICE_VARIABLE] = launch.mount_path.name
        environment["STRONGROOM_DEV_SECRETS"] = str(launch.mount_path)  # for the program itself
    if launch.sockets:
        environment |= {"LISTEN_FDS": str(launch.sockets), "LISTEN_PID": str(os.getpid())}
    return replace_process(launch, environment, launch.mount_path)
