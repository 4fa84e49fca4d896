"""Build the cluster on which tests run the commands of docs/how-to, and each page's
prerequisites."""

import json
import re
from pathlib import Path
from typing import Final

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import SETUP, find_covering_test, read_page_commands
from tests.harness.host.machines import Machine, MachineNetwork
from tests.harness.host.pasting import KEY, with_terminal

RUN_ON: Final = (
    "strongroom manager run",
    "strongroom-agent run",
    "strongroom-agent spiffe --service",
    "strongroom events --follow",
    "strongroom audit tail -f",
)
FINDINGS: Final = ("strongroom doctor", "strongroom-agent doctor")
"""These commands may exit with 1 because the test machine is not hardened."""


def run_documented_command(
    machine: Machine, command: str, codes: frozenset[int] = frozenset({0}), stdin: bytes = b""
) -> str:
    """Run a documented command and return its output. Long-running commands stay in the
    background."""
    command = command.replace("/root/", "").removeprefix("sudo ")
    if command.startswith(RUN_ON):
        process = machine.start(command)
        if command.startswith(RUN_ON[:3]):
            wait_until(lambda: not process.running or _is_serving(machine, command), command)
        assert process.running, (command, process.text())
        return ""
    done = machine.run(command, stdin)
    wanted = codes | {1} if command.startswith(FINDINGS) else codes
    assert done.returncode in wanted, (machine.name, command, done.stdout, done.stderr)
    return done.stdout.decode()


def _is_serving(machine: Machine, command: str) -> bool:
    if "manager" in command:
        return machine.run("test -S /run/strongroom/admin.sock").returncode == 0
    event = "spiffe.started" if "spiffe" in command else "session.opened"
    return event in machine.started[command].text()


def install_cluster(site: MachineNetwork) -> None:
    """Install a cluster of three managers and two nodes with the commands in the manual.

    `strongroom setup` needs systemd, which the simulated machines lack, so the equivalent
    individual commands are run instead. test_setup.py covers `setup` itself.
    """
    first, *managers = (site.add(f"m{number}", f"10.0.0.{number}") for number in (1, 2, 3))
    nodes = [site.add(f"n{number}", f"10.0.0.1{number}") for number in (1, 2)]
    _install_first_machine(first)
    for command in _list_install_commands("grow#more-nodes"):
        if command.startswith(SETUP):
            for node in nodes:
                run_documented_command(
                    node, command.replace(SETUP, f"strongroom-agent join --name {node.name}")
                )
                run_documented_command(node, "strongroom-agent run")
        else:
            run_documented_command(first, command)
    for command in _list_install_commands("grow#two-more-managers"):
        if command.startswith(SETUP):
            for machine in managers:
                _join_manager(machine, command)
        else:
            run_documented_command(first, command)
    for command in _list_install_commands("grow#more-operators"):
        run_documented_command(first, command)
    for node in nodes:
        read = "strongroom-agent exec --service red -- cat /run/secrets/db-password"
        assert node.ok(read) == "s3cret"
    # The other pages have no node on a manager's machine.
    first.ok("strongroom service rm web")
    first.end("strongroom-agent run")
    first.ok("strongroom node rm m1")


def _install_first_machine(first: Machine) -> None:
    for command in _list_install_commands("install#by-hand"):
        typed = with_terminal(command) if command.startswith("strongroom init") else command
        if key := re.search(KEY, run_documented_command(first, typed)):
            first.ok("umask 077; cat > unlock.key", f"{key[0]}\n".encode())
    for command in _list_install_commands("install#one-machine"):
        if command == "sudo strongroom unlock":
            _reboot_and_unlock(first, command)
        elif not command.startswith(SETUP):
            printed = run_documented_command(first, command)
            assert printed == "s3cret" or "strongroom-agent exec" not in command


def _list_install_commands(place: str) -> list[str]:
    return [
        command for command in read_page_commands(place) if not find_covering_test(place, command)
    ]


def _reboot_and_unlock(machine: Machine, unlock: str) -> None:
    """Simulate a reboot: restart the manager and the agent without their in-memory files."""
    manager, agent = machine.started
    machine.end("")
    machine.ok("umount /run/strongroom-agent/secrets/web")
    machine.ok("mount -t tmpfs -o mode=755 tmpfs /run/strongroom-agent")
    run_documented_command(machine, manager)
    machine.start(agent)
    run_documented_command(machine, unlock, stdin=(machine.home / "unlock.key").read_bytes())
    wait_until(lambda: _is_serving(machine, agent), agent)


def _join_manager(machine: Machine, setup: str) -> None:
    run_documented_command(
        machine, f"strongroom manager run --name {machine.name} --advertise {machine.address}"
    )
    join = setup.replace(f"{SETUP} --role manager --name m2", "strongroom join")
    key = (machine.home / "unlock.key").read_bytes()
    run_documented_command(machine, join.replace("m2", machine.name), stdin=key)


def create_single_manager_site(home: Path) -> MachineNetwork:
    """Return a one-machine test cluster, whose manager uses SQLite and has a rotation hook."""
    site = MachineNetwork(home)
    machine = site.add("s1", "10.0.0.21")
    hooks = home / "hooks"
    hooks.mkdir(mode=0o700)
    (hooks / "db").write_text("#!/bin/sh\ncat > /dev/null\n")
    (hooks / "db").chmod(0o700)
    run_documented_command(
        machine, f"strongroom manager run --name s1 --advertise 10.0.0.21 --hook-directory {hooks}"
    )
    run_documented_command(machine, "strongroom init --engine sqlite --unlock-key-file s1.key")
    return site


# Prerequisites of the pages.


def create_secrets(site: MachineNetwork, *names: str) -> None:
    for name in names:
        site["m1"].ok(f"strongroom secret create {name} -", b"a value")


def write_files(site: MachineNetwork, *names: str) -> None:
    for name in names:
        (site.home / name).write_text(f"the content of {name}")


def reset_site(site: MachineNetwork) -> None:
    """Remove all services, secrets and token files, and make sure that three nodes are ready."""
    first = site["m1"]
    for kind in ("service", "secret"):
        for name in first.ok(f"strongroom {kind} ls -q").split():
            first.ok(f"strongroom {kind} rm {name}")
    for token in site.home.glob("*.token"):
        token.unlink()
    for name in ("n1", "n2", "n3"):
        ensure_node(site, name)


def ensure_node(site: MachineNetwork, name: str) -> None:
    """Make sure that the node is ready, by joining it again if necessary."""
    if name not in site.machines:
        site.add(name, f"10.0.0.1{name[1:]}")
    machine, first = site[name], site["m1"]
    nodes = json.loads(first.ok("strongroom node ls --format json"))
    runs = any("strongroom-agent run" in command for command in machine.started)
    if runs and any(node["name"] == name and node["state"] == "ready" for node in nodes):
        return
    remove_node(site, name)
    first.ok(f"strongroom token create --role worker --name {name} --output {name}.join")
    machine.ok(
        f"strongroom-agent join --manager 10.0.0.1:7444 --name {name} --token-file {name}.join"
    )
    (site.home / f"{name}.join").unlink()
    run_documented_command(machine, "strongroom-agent run")


def remove_node(site: MachineNetwork, name: str) -> None:
    """Remove a node from the cluster, and delete its agent's data directory."""
    site[name].end("strongroom-agent run")
    site["m1"].run(f"strongroom node rm {name}")
    site[name].ok("rm -rf /var/lib/strongroom-agent")


def ensure_manager(site: MachineNetwork, name: str) -> None:
    """Delete a removed manager's data, and join it to the cluster again."""
    machine, number = site[name], name[1:]
    machine.end("strongroom manager run")
    machine.ok("rm -rf /var/lib/strongroom")
    run_documented_command(
        machine, f"strongroom manager run --name {name} --advertise 10.0.0.{number}"
    )
    site["m1"].ok(f"strongroom token create --role manager --name {name} --output {name}.new")
    shown = f"--token-file {name}.new --unlock-key-file unlock.key"
    machine.ok(f"strongroom join --manager 10.0.0.1:7444 {shown}")
    (site.home / f"{name}.new").unlink()


def serve_health_checks(site: MachineNetwork) -> None:
    """Give each node what the manual's health checks call: a web server and `check-database`."""
    for name in ("n1", "n2", "n3"):
        machine = site[name]
        machine.program("check-database", "#!/bin/sh\n! grep -q bad /run/secrets/db\n")
        if not any("http.server" in command for command in machine.started):
            machine.start(f"python3 -m http.server 8080 --bind 127.0.0.1 --directory {site.home}")
    (site.home / "healthz").write_text("well")
