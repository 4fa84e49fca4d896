"""Tests the loading of agent.toml, and that each error names the invalid setting."""

from pathlib import Path

import pytest

from strongroom.agent.config import Overrides, load
from strongroom.cluster.protocol.errors import InvalidRequest


def load_config(tmp_path: Path, content: str) -> object:
    file = tmp_path / "agent.toml"
    file.write_text(content, encoding="utf-8-sig")
    return load(Overrides(), file)


def test_manager_address_defaults_to_port_7443(tmp_path: Path) -> None:
    config = load_config(tmp_path, 'managers = ["10.0.0.1", "m2:1"]\nrun_dir = "/r"\n')
    assert config == load(Overrides(managers=("10.0.0.1:7443", "m2:1"), run_dir=Path("/r")))


def test_keep_alive_flags_override_the_keep_alive_list_in_the_config_file(tmp_path):
    assert load_config(tmp_path, 'keep_alive = ["web", "db"]').keep_alive == ("web", "db")
    assert load(Overrides(keep_alive=("api",)), tmp_path / "agent.toml").keep_alive == ("api",)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ('run_dir = ""', "run_dir takes a path"),
        ('data_dir = "$HOME/srv"', "data_dir takes a path; the variable"),
        ('managers = ["https://m1"]', "managers: .*without https://"),
        ('managers = "m1"', "managers takes a list"),
        ('keep_alive = "web"', "keep_alive takes a list"),
        ('keep_alive = ["web,db"]', "keep_alive: the service name is not valid"),
        ("run_dir = 5", "run_dir takes a string"),
        ("run_dir = x", "line 1"),
    ],
)
def test_config_error_says_which_setting_is_invalid(tmp_path: Path, content: str, message: str):
    with pytest.raises(InvalidRequest, match=message):
        load_config(tmp_path, content)
