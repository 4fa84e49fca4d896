"""Tests the manager's configuration: flags override the file, and errors name the setting."""

from datetime import timedelta
from pathlib import Path

import pytest

from strongroom.cluster.config import load
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest
from tests.unit.settings import MINIMAL_SETTINGS

BACKUPS = {"backup_every": "24h", "backup_directory": "/mnt/backups"}


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("h", "h", 7),
        ("h.example:65535", "h.example", 65_535),
        ("10.0.0.1:1", "10.0.0.1", 1),
        ("[::1]", "::1", 7),
        ("[::1]:80", "::1", 80),
    ],
)
def test_address_is_parsed_into_host_and_port(text: str, host: str, port: int) -> None:
    found = Address.parse(text, 7)
    assert found.host == host
    assert found.port == port
    assert Address.parse(str(found), 1) == found


@pytest.mark.parametrize(
    "text",
    [
        *("", ":80", "h:", "h:0", "h:65536", "h:x", "h:" + "9" * 5_000, "h:1:2"),
        *("::1", "[::1", "[::1]x", "[::1]:", "a b", "h:1\n"),
    ],
)
def test_malformed_address_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest):
        Address.parse(text, 7)


def test_command_line_flags_override_the_config_file(tmp_path: Path) -> None:
    path = tmp_path / "manager.toml"
    path.write_text('name = "file"\nadvertise = "file.example"\napi_listen = "127.0.0.1:1"\n')
    config = load(path, {"name": "flag", "advertise": None})
    assert config.name == "flag"
    assert config.advertise == "file.example"
    assert config.api_address == "file.example:1"


def test_each_listener_has_its_own_default_port() -> None:
    config = load(None, MINIMAL_SETTINGS | {"api_listen": "127.0.0.1", "join_listen": "127.0.0.1"})
    assert config.api_address == "10.0.0.1:7443"
    assert config.join_address == "10.0.0.1:7444"
    assert config.peer_address == "10.0.0.1:7445"


def test_file_paths_are_derived_from_data_dir_and_run_dir() -> None:
    config = load(None, MINIMAL_SETTINGS | {"data_dir": "/d", "run_dir": "/r"})
    assert config.seal_file == Path("/d/seal")
    assert config.engine_dir == Path("/d/engine")
    assert config.admin_socket == Path("/r/admin.sock")


@pytest.mark.parametrize(
    ("advertise", "address"),
    [("::1", "[::1]:7443"), ("[::1]", "[::1]:7443"), ("m.example", "m.example:7443")],
)
def test_advertise_setting_accepts_an_ipv6_address_or_host_name(advertise: str, address: str):
    assert load(None, MINIMAL_SETTINGS | {"advertise": advertise}).api_address == address


@pytest.mark.parametrize("advertise", ["10.0.0.\x001", "m\udcff"], ids=["nul", "not-utf-8"])
def test_advertise_setting_with_nul_or_invalid_utf8_is_refused(advertise: str) -> None:
    with pytest.raises(InvalidRequest, match="advertise"):
        load(None, MINIMAL_SETTINGS | {"advertise": advertise})


@pytest.mark.parametrize("advertise", ["10.0.0.1:7443", "[::1]:1", "a b", "", "https://m"])
def test_advertise_setting_that_is_not_a_bare_host_is_refused(advertise: str) -> None:
    with pytest.raises(InvalidRequest, match="advertise"):
        load(None, MINIMAL_SETTINGS | {"advertise": advertise})


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"nmae": "x"}, "nmae"),
        ({"advertise": None}, "advertise"),
        ({"name": None, "advertise": None}, "advertise and name"),
        ({"log_format": "xml"}, "log_format"),
        ({"metrics_listen": "0.0.0.0:7446"}, "loopback"),
        ({"metrics_listen": "host.example:7446"}, "loopback"),
        ({"metrics_listen": "[::]:7446"}, "loopback"),
        ({"metrics_listen": "10.0.0.1"}, "loopback"),
        ({"allow_untested_etcd": "true"}, "such as 3.8"),
        ({"audit_keep_days": "0"}, "audit_keep_days"),
        ({"audit_keep_days": "1.5"}, "audit_keep_days"),
        ({"hook_timeout_s": "0"}, "hook_timeout_s"),
        ({"hook_timeout_s": "601"}, "hook_timeout_s"),
        ({"hook_timeout_s": "1.5"}, "hook_timeout_s"),
        ({"hook_timeout_s": "\u0661"}, "hook_timeout_s"),
        ({"backup_every": "24h"}, "need backup_directory too"),
        ({"backup_keep": "3"}, "need backup_directory and backup_every too"),
        ({**BACKUPS, "backup_every": "9m"}, "backup_every takes"),
        ({**BACKUPS, "backup_every": "never"}, "backup_every takes"),
        ({**BACKUPS, "backup_keep": "0"}, "backup_keep takes"),
        ({**BACKUPS, "backup_command": "cat '"}, "backup_command takes"),
        ({**BACKUPS, "backup_command": " "}, "backup_command takes"),
    ],
)
def test_invalid_setting_is_refused_with_specific_message(
    settings: dict[str, str | None], named: str
) -> None:
    with pytest.raises(InvalidRequest, match=named):
        load(None, MINIMAL_SETTINGS | settings)


def test_invalid_manager_name_is_refused() -> None:
    with pytest.raises(InvalidName):
        load(None, MINIMAL_SETTINGS | {"name": "../m1"})


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"name = 1", "name takes a string"),
        (b"bogus = 1", "unknown setting bogus"),
        (b"name", "not TOML"),
        (b"\xff", "not UTF-8"),
    ],
)
def test_malformed_config_file_is_refused(tmp_path: Path, content: bytes, message: str) -> None:
    path = tmp_path / "manager.toml"
    path.write_bytes(content)
    with pytest.raises(InvalidRequest, match=message):
        load(path, MINIMAL_SETTINGS)


def test_numeric_settings_need_no_quotes_in_toml(tmp_path: Path) -> None:
    path = tmp_path / "manager.toml"
    path.write_text("hook_timeout_s = 20\naudit_keep_days = 5\n")
    config = load(path, MINIMAL_SETTINGS)
    assert config.hook_timeout_s == 20.0
    assert config.audit_keep_days == 5


def test_error_for_missing_config_file_gives_its_path(tmp_path: Path) -> None:
    with pytest.raises(InvalidRequest, match=r"/none\.toml cannot be read"):
        load(tmp_path / "none.toml", MINIMAL_SETTINGS)


def test_metrics_listen_is_off_by_default_and_accepts_loopback() -> None:
    assert load(None, MINIMAL_SETTINGS).metrics_listen is None
    for text, address in (("127.0.0.1", "127.0.0.1:7446"), ("[::1]:9000", "[::1]:9000")):
        assert (
            str(load(None, {**MINIMAL_SETTINGS, "metrics_listen": text}).metrics_listen) == address
        )


def test_audit_retention_is_unlimited_unless_audit_keep_days_is_set() -> None:
    assert load(None, MINIMAL_SETTINGS).audit_keep_s is None
    assert load(None, {**MINIMAL_SETTINGS, "audit_keep_days": "2"}).audit_keep_s == 172_800.0


def test_backup_command_is_split_like_a_shell_command() -> None:
    settings = {**MINIMAL_SETTINGS, **BACKUPS, "backup_command": "sh -c 'cat > /mnt/x'"}
    config = load(None, settings)
    assert config.backup_command == ("sh", "-c", "cat > /mnt/x")
    assert config.backup_every == timedelta(days=1)
    assert config.backup_keep == 7


def test_invalid_or_conflicting_unlock_command_setting_is_refused() -> None:
    command = "/bin/key 'm 1'"
    assert load(None, MINIMAL_SETTINGS | {"unlock_command": command}).unlock_command == (
        "/bin/key",
        "m 1",
    )
    for wrong in ("key", "", "'/bin/key"):
        with pytest.raises(InvalidRequest, match="unlock_command takes"):
            load(None, MINIMAL_SETTINGS | {"unlock_command": wrong})
    with pytest.raises(InvalidRequest, match="not both"):
        load(None, MINIMAL_SETTINGS | {"unlock_command": command, "unlock_key_file": "/key"})
