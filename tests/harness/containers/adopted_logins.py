"""Checks an adopted container's database logins during rotations. Runs on the Docker host.

python -m tests.harness.containers.adopted_logins IMAGE BY_HAND BY_SCHEDULE
"""

import json
import sys
import tempfile
from functools import partial

from tests.harness.clients.logins import (
    CLIENT,
    DRAIN_S,
    HOOK_TYPES,
    login_trial,
    make_initial_password,
)
from tests.harness.containers.machine import ENGINE_SOCKET
from tests.harness.servers.etcd_cluster import TOOLS


def write_project(directory, image, accounts):
    (directory / "client.py").write_text(CLIENT)
    databases = [account.argument for account in accounts]
    web = {
        "image": image,
        "command": ["python3", "/client.py", "variable", str(DRAIN_S), *databases],
        "environment": {
            account.variable: make_initial_password(account.name) for account in accounts
        },
        # The image lacks the client libraries of the databases.
        "volumes": ["./client.py:/client.py:ro", "/host/usr:/usr:ro"],
        "network_mode": "host",
        "deploy": {"replicas": 2},
    }
    (directory / "compose.yaml").write_text(json.dumps({"name": "shop", "services": {"web": web}}))


def main(image, by_hand, by_schedule):
    tempfile.tempdir = "/run"  # the engine sees the agent's mounts only there
    with login_trial(["adopted"], HOOK_TYPES) as trial:
        shell, accounts = trial.shell, trial.accounts
        shell.env["PATH"] = f"{TOOLS.resolve()}/compose/usr/bin:{shell.env['PATH']}"

        def run(command):
            done = shell.run_program(*command.split())
            assert done.code == 0, (command, done)
            return done.stdout

        agent = trial.cluster.add_agent(flags=["--docker-plugin", *ENGINE_SOCKET])
        write_project(shell.home, image, accounts)
        names = [f"--secret-name={account.variable}={account.name}" for account in accounts]
        shell.ok("compose", "adopt", "--apply", "--no-restart-on-change", *names)
        trial.attach_hooks()
        run("docker-compose up -d")
        # The flag comes late, so that Docker already has a volume without the option.
        notes = shell.json("compose", "adopt", "--apply", "--restart-on-change")["notes"]
        run("docker-compose up -d")
        run(next(note for note in notes if "docker volume rm" in note).split("`")[-2])
        assert run("docker volume ls -q") == "shop_web-strongroom-restart\n"
        containers = run("docker-compose ps -q").split()
        trial.logs["adopted"] = [partial(run, f"docker logs {name}") for name in containers]
        trial.files = {account: agent.mount("shop-web") / account.name for account in accounts}
        trial.run(int(by_hand), int(by_schedule))


if __name__ == "__main__":
    main(*sys.argv[1:])
