"""Change the IP addresses of machines that have no DNS names, with real etcd and default ports."""

import json
from contextlib import closing

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.host.machines import MachineNetwork
from tests.processes.e2e.how_to_site import run_documented_command

pytestmark = pytest.mark.needs_root

MANAGER, AGENT = "strongroom manager run", "strongroom-agent run"
MOVED = "sudo strongroom setup --advertise NEW --manager OTHER1 --manager OTHER2"


@pytest.fixture
def site(tmp_path):
    with closing(MachineNetwork(tmp_path)) as site:
        yield site


def kill_manager(machine):
    for command in [command for command in machine.started if command.startswith(MANAGER)]:
        machine.started.pop(command).kill()
    machine.ok("rm -f /run/strongroom/admin.sock")


def start_manager(machine, advertise, flags="--unlock-key-file unlock.key"):
    kill_manager(machine)
    run_documented_command(
        machine, f"{MANAGER} --name {machine.name} --advertise {advertise} {flags}"
    )


def wait_until_serving(machine):
    machine.ok("strongroom unlock < unlock.key")


def change_address(machine, address):
    device = "br0" if machine.name == "m1" else "eth0"
    machine.ok(f"ip address flush dev {device} && ip address add {address}/24 dev {device}")
    machine.address = address


def create_cluster(first, advertise, engine, nodes):
    start_manager(first, advertise, "")
    first.ok(f"strongroom init --engine {engine} --unlock-key-file unlock.key")
    for node in nodes:
        token = first.ok("strongroom token create --role worker -q").encode()
        node.ok(f"strongroom-agent join --manager {first.address} --name {node.name}", token)
        run_documented_command(node, AGENT)
    first.ok("strongroom secret create db -", b"first")
    first.ok("strongroom service create web --global --secret db")


def assert_rotation_arrives(operator, nodes, value):
    operator.ok("strongroom secret rotate db - --detach", value)
    for node in nodes:
        read = "cat /run/strongroom-agent/secrets/web/db"
        wait_until(lambda node=node, read=read: node.run(read).stdout == value, node.name)


def wait_until_recorded(managers):
    def list_managers():
        listed = json.loads(managers[0].run("strongroom manager ls --format json").stdout or "[]")
        return {row["name"]: row["api_address"] for row in listed if row["state"] == "ready"}

    wanted = {machine.name: f"{machine.address}:7443" for machine in managers}
    wait_until(lambda: list_managers() == wanted, "the new addresses are recorded")


def start_with_peers(machine, managers):
    peers = ",".join(other.address for other in managers if other is not machine)
    start_manager(machine, machine.address, f"--unlock-key-file unlock.key --peers {peers}")


def create_three_managers(site):
    """Create a cluster of three managers, and return their machines.

    The first manager starts by advertising an unreachable address. That address is corrected after
    checking that a failed join explains how to do so.
    """
    managers = [site.add(f"m{number}", f"10.0.0.{number}") for number in (1, 2, 3)]
    first = managers[0]
    create_cluster(first, "10.9.9.9", "etcd", [first])
    for machine in managers[1:]:
        token = first.ok("strongroom token create --role manager -q").encode()
        start_manager(machine, machine.address, "")
        join = "strongroom join --manager 10.0.0.1 --unlock-key-file unlock.key"
        if machine.name == "m2":
            assert b"setup --advertise ADDRESS" in machine.run(join, token).stderr
            start_manager(first, first.address)
            wait_until_serving(first)
        machine.ok(join, token)
    return managers


@pytest.mark.parametrize("engine", ["sqlite", pytest.param("etcd", marks=pytest.mark.long)])
def test_nodes_and_operators_reconnect_after_the_only_manager_changes_address(site, engine):
    first, node = nodes = site.add("m1", "10.0.0.1"), site.add("n1", "10.0.0.11")
    create_cluster(first, "m1.invalid" if engine == "sqlite" else first.address, engine, nodes)
    token = first.ok("strongroom operator add ada --role admin -q").encode()
    remote = f"XDG_CONFIG_HOME={site.home}/ada strongroom"
    node.ok(f"{remote} operator enrol --manager 10.0.0.1", token)
    node.ok(f"{remote} secret ls")

    kill_manager(first)
    change_address(first, "10.1.0.1")
    change_address(node, "10.1.0.11")
    start_manager(first, "m1.invalid")
    wait_until_serving(first)
    assert_rotation_arrives(first, [first], b"by loopback")

    repoint = "strongroom-agent join --manager HOST --update-address"
    wait_until(lambda: repoint in node.started[AGENT].text(), "the agent names the remedy")
    node.ok(repoint.replace("HOST", first.address))
    assert b"context use default --manager HOST`" in node.run(f"{remote} status").stderr
    node.ok(f"{remote} context use default --manager {first.address} && {remote} status")
    assert_rotation_arrives(first, nodes, b"by the given address")

    start_manager(first, first.address)
    wait_until_recorded([first])
    assert_rotation_arrives(first, nodes, b"by the advertised address")


def test_no_write_is_lost_when_all_three_managers_change_address(site):
    first, second, third = managers = create_three_managers(site)
    # The manager that is repaired first lacks the last write.
    kill_manager(first)
    second.ok("strongroom context use default --manager 10.0.0.2")
    second.ok("strongroom secret create last -", b"acknowledged")
    before = json.loads(second.ok("strongroom status --format json"))["incarnation"]
    for machine in managers:
        kill_manager(machine)
        change_address(machine, machine.address.replace("10.0.", "10.1."))
    start_manager(second, "10.0.0.2")
    assert MOVED.encode() in second.run("strongroom status").stderr
    assert MOVED in second.ok("strongroom status --admin-socket")

    for machine in (first, second):
        start_with_peers(machine, managers)
        wait_until_serving(machine)
    # The third was switched off, and the others have restarted since, without the flag.
    for machine in (first, second):
        start_manager(machine, machine.address)
    wait_until_recorded([first, second])
    start_with_peers(third, managers)
    wait_until_recorded(managers)
    assert "last" in first.ok("strongroom secret ls -q").split()
    assert json.loads(first.ok("strongroom status --format json"))["incarnation"] == before
    assert_rotation_arrives(first, [first], b"after the move")


@pytest.mark.long
def test_cluster_recovers_after_managers_swap_or_change_addresses(site):
    first, _, third = managers = create_three_managers(site)
    for machine, number in zip(managers, (2, 3, 1), strict=True):
        kill_manager(machine)
        change_address(machine, f"10.0.0.{number}")
    for machine in managers:
        start_with_peers(machine, managers)
    wait_until_recorded(managers)
    assert_rotation_arrives(first, [first], b"exchanged")

    kill_manager(third)
    change_address(third, "10.0.0.33")
    start_manager(third, "10.0.0.1")
    wait_until_serving(third)
    assert "setup --advertise NEW`" in third.ok("strongroom status --admin-socket")
    start_manager(third, third.address)
    wait_until_recorded(managers)
    kill_manager(first)
    assert_rotation_arrives(third, [first], b"without the first")


@pytest.mark.long
def test_node_can_reconnect_to_a_manager_restored_from_backup_at_a_new_address(site):
    first, node = site.add("m1", "10.0.0.1"), site.add("n1", "10.0.0.11")
    create_cluster(first, first.address, "sqlite", [node])
    first.ok("strongroom backup create backup && strongroom context rm default")
    kill_manager(first)
    new = site.add("m2", "10.0.0.2")
    start_manager(new, new.address, "")
    new.ok("strongroom backup restore backup --engine sqlite --unlock-key-file unlock.key")
    repoint = f"strongroom-agent join --update-address --manager {new.address}"
    assert b"join address" in node.run(f"{repoint}:7443").stderr
    node.ok(f"{repoint} && {repoint}")
    new.ok("strongroom node admit n1")
    assert_rotation_arrives(new, [node], b"restored")
