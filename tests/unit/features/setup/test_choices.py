"""Setup opens ports only for other machines, and puts a key only into a file that was named."""

import socket
import tomllib
from pathlib import Path

import pytest

from strongroom.cluster.cli.shared.arguments import Parser
from strongroom.cluster.features.setup import choices, command, machine, settings_file
from strongroom.cluster.features.setup.record import Record
from tests.unit.cli.canned import admin_manager

CLOSED = {
    "advertise": "127.0.0.1",
    "api_listen": "127.0.0.1:7443",
    "join_listen": "127.0.0.1:7444",
    "peer_listen": "127.0.0.1:7445",
}
OPENED = {key: value.replace("127.0.0.1", "0.0.0.0") for key, value in CLOSED.items()}  # noqa: S104
JOIN = "--role manager --manager 10.0.0.9 --token-file token"


def parse(flags):
    parser = Parser(prog="strongroom setup")
    command.add_commands(parser)
    return parser.parse_args(flags.split())


@pytest.fixture
def choose_settings(tmp_path, monkeypatch):
    """Return a function that gives the addresses that setup would write to manager.toml."""
    file = tmp_path / "manager.toml"
    for module in (choices, settings_file):
        monkeypatch.setattr(module, "SETTINGS", file)
    monkeypatch.setattr(machine, "find_own_host", lambda **_: "10.0.0.1")

    def choose(flags, written=None, *, has_cluster=False):
        before = {"name": "m1", "data_dir": str(tmp_path), **(written or {})}
        file.write_text(settings_file.edit("", before))
        if has_cluster:
            (tmp_path / "seal").touch()
        settings, new = choices._load_settings(parse(flags))
        after = tomllib.loads(settings_file.edit(file.read_text(), new))
        assert settings == choices.config.load(None, after)
        return new

    return choose


@pytest.mark.parametrize("flags", ["", "--engine etcd", "--advertise 127.0.0.1"])
def test_new_cluster_listens_on_loopback(choose_settings, flags):
    assert choose_settings(flags) == CLOSED


@pytest.mark.threat("T-240")
@pytest.mark.control("T-240", without="cluster/features/setup/choices.py::choose_addresses")
def test_new_cluster_accepts_no_connection_at_another_address(choose_settings, monkeypatch):
    def is_reached_elsewhere():
        host = choices.config.load(None, {"name": "m1", **choose_settings("")}).api_listen.host
        with socket.create_server((host, 0)) as server, socket.socket() as client:
            return client.connect_ex(("127.0.0.2", server.getsockname()[1])) == 0

    assert not is_reached_elsewhere()
    monkeypatch.setattr(choices, "choose_addresses", lambda *_: {})
    assert is_reached_elsewhere()


@pytest.mark.parametrize("flags", ["--advertise 10.0.0.1", "--restore all", JOIN])
def test_manager_for_other_machines_listens_on_every_address(choose_settings, flags):
    assert choose_settings(flags) == {"advertise": "10.0.0.1"}


@pytest.mark.parametrize("has_cluster", [False, True])
def test_advertise_opens_the_ports_and_keeps_their_numbers(choose_settings, has_cluster):
    written = CLOSED | {"join_listen": "127.0.0.1:8444"}
    new = choose_settings("--advertise 10.0.0.1", written, has_cluster=has_cluster)
    assert new == OPENED | {"advertise": "10.0.0.1", "join_listen": "0.0.0.0:8444"}


def test_joining_manager_opens_the_ports_of_the_machines_former_cluster(choose_settings):
    assert choose_settings(JOIN, CLOSED) == OPENED | {"advertise": "10.0.0.1"}


@pytest.mark.parametrize("has_cluster", [False, True])
@pytest.mark.parametrize("written", [CLOSED, {"advertise": "127.0.0.1"}, {"advertise": "m1"}])
def test_existing_settings_keep_their_addresses(choose_settings, written, has_cluster):
    assert choose_settings("", written, has_cluster=has_cluster) == {}


def test_new_address_leaves_a_listener_behind_a_proxy_on_loopback(choose_settings):
    new = choose_settings("--advertise new", CLOSED | {"advertise": "old"}, has_cluster=True)
    assert new == {"advertise": "new"}


def test_listener_that_the_user_opened_keeps_the_others_open(choose_settings):
    assert choose_settings("", {"join_listen": "0.0.0.0:8444"}) == {"advertise": "10.0.0.1"}


def test_manager_that_was_started_by_hand_keeps_its_listeners(choose_settings):
    new = choose_settings("--advertise 127.0.0.1", has_cluster=True)
    assert new == {"advertise": "127.0.0.1"}


@pytest.fixture
def former_file(tmp_path, monkeypatch):
    monkeypatch.setattr(choices, "_FORMER_KEY_FILE", str(tmp_path / "unlock.key"))
    return tmp_path / "unlock.key"


def test_new_key_goes_into_no_file_that_was_not_named_for_this_cluster(former_file):
    for record in (
        Record(),
        Record(unlock_key_file="/mnt/of-an-earlier-cluster.key"),
        Record(unfinished="create"),
        Record(unfinished="create", unlock_key_file="-"),
        Record(unfinished="create", unlock_key_file=str(former_file)),
    ):
        assert choices.choose_key_file(parse(""), record, is_new_cluster=True) is None


def test_resumed_setup_remembers_the_named_file():
    record = Record(unfinished="create", unlock_key_file="/mnt/key")
    assert choices.choose_key_file(parse(""), record, is_new_cluster=True) == Path("/mnt/key")


def test_upgrade_reads_the_file_that_an_earlier_release_wrote(former_file):
    former_file.touch()
    for record in (Record(), Record(unlock_key_file=str(former_file))):
        assert choices.choose_key_file(parse(""), record, is_new_cluster=False) == former_file


def test_repeated_restore_waits_for_the_restore_of_the_run_that_was_stopped(tmp_path):
    """Otherwise it would show a second new unlock key, which opens nothing."""
    settings = choices.config.Config("m1", "127.0.0.1", data_dir=tmp_path, run_dir=tmp_path)

    def finish(_request):
        settings.seal_file.touch()
        return 200, {"state": "serving"}

    with admin_manager(settings.admin_socket) as manager:
        manager.on("GET /admin/status", (200, {"state": "recovering"}), finish)
        goal = choices._choose_goal(parse("--restore all"), Record(unfinished="restore"), settings)
    assert goal == "restore"
    assert settings.seal_file.exists()
