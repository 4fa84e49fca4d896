"""The agent of `strongroom dev`:  python -m strongroom.agent.features.dev.node NAME JOIN_ADDRESS

The program prints how well services can be isolated on this machine. It then reads a join token
from standard input, joins the cluster and runs the agent. Using one process for all this saves
time: the agent's imports load while the manager is still starting.

Only this program and the lab can turn on `AgentConfig.unisolated`.
"""

import asyncio
import os
import sys
from dataclasses import replace
from pathlib import Path

from strongroom.agent.cli.features import load_features
from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.features.dev.namespaces import can_enter_user_namespace, succeeds_in_child
from strongroom.agent.host import linux
from strongroom.agent.host.hardening import harden_process
from strongroom.agent.main import Agent
from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.joining import join
from strongroom.agent.mounts.mounts import ServiceMount
from strongroom.agent.output import USAGE, fail, log_to_stderr, note, print_result
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol import dev_paths
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.service_ids import IdRange


def find_isolation(secrets: Path) -> str:
    """Return how well this process can isolate services, such as `dev_paths.FULL_ISOLATION`.

    Checking the uid is not enough, because root in a container might lack permission to mount. So
    this function tries a test mount in the directory `secrets`.
    """
    if os.geteuid() == 0 and succeeds_in_child(lambda: _try_isolating(secrets)):
        return dev_paths.FULL_ISOLATION
    return dev_paths.PATHS_ONLY if can_enter_user_namespace() else dev_paths.NO_ISOLATION


def _try_isolating(secrets: Path) -> None:
    """Try the system calls that isolate a service, and raise an exception if any is refused.

    Run this in a child process, because it changes the process's namespaces and uid. A test tmpfs
    is mounted in the directory `secrets`.
    """
    linux.unshare(linux.CLONE_NEWNS | linux.CLONE_NEWIPC | linux.CLONE_NEWPID)
    linux.mount("none", "/", "", linux.MS_REC | linux.MS_PRIVATE)
    if not succeeds_in_child(lambda: linux.mount("proc", "/proc", "proc", 0)):
        raise PermissionError
    linux.unmount("/proc", linux.MNT_DETACH)
    ids = IdRange()
    mount = ServiceMount.create_kernel(
        secrets, "probe", ids.first, ids.first, 65_536, 16, allow_swap=True
    )
    mount.publish(())
    mount.revoke()
    os.setgroups(())
    os.setresuid(ids.last, ids.last, ids.last)


def main(name: str, join_address: str, *keep_alive: str) -> int:
    """Join the `strongroom dev` cluster as node `name`, and run the agent until it is killed.

    `keep_alive` names the services whose sockets use HTTP keep-alive.
    """
    if not dev_paths.get_dev_directory():
        return fail("only `strongroom dev` starts this program", USAGE)
    log_to_stderr()
    secrets = Path(dev_paths.get_dev_directory(), dev_paths.SECRETS)
    secrets.mkdir(mode=0o711)
    isolation = find_isolation(secrets)
    checks = harden_process()
    print_result(f"{isolation}\n")
    config = AgentConfig(given_root=secrets, keep_alive=keep_alive)
    if isolation == dev_paths.FULL_ISOLATION:
        # Each tmpfs still gets `noswap` if the kernel has it. If not, the files could be swapped
        # without isolation too, so there is no reason to give that up as well.
        config = replace(config, allow_swap=True)
    else:
        config = replace(config, mounts=MountKind.GIVEN, unisolated=True)
    try:
        token = JoinToken.read(SecretBytes(sys.stdin.buffer.read()))
        join([join_address], token, name, DataDirectory(config.data_dir))
    except ClusterError as error:
        return fail(error.message)
    agent = Agent(config, Clock(), Entropy(), checks, note, features=load_features())
    asyncio.run(agent.run(asyncio.Event()))
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
