"""A step that is NOT SHOWN still gives its result, and a command that fits the learner's setup."""

import inspect
import re
from pathlib import Path

import pytest

from strongroom.lab import advice, conductor
from strongroom.lab.machine import capabilities, installation
from strongroom.lab.machine.capabilities import NEEDS_MOUNTS
from strongroom.lab.runtime.storage import NEEDS_THREE_MANAGERS, Storage
from strongroom.lab.scenarios import FAILOVER, SCENARIOS
from strongroom.lab.terminal.narrator import Narrator

SUDO = "sudo '/my venv/strongroom' lab"
DOCKER = "docker compose run --build --rm lab strongroom lab"
INSTALL = "sudo apt update && sudo apt install etcd-server"
DISABLE = "sudo systemctl disable --now etcd"


@pytest.mark.parametrize(
    ("setup", "reasons", "commands"),
    [
        ("", [NEEDS_MOUNTS], [SUDO]),
        ("make", [NEEDS_MOUNTS], ["sudo make lab"]),
        ("image", [NEEDS_MOUNTS], [DOCKER]),
        ("root", [NEEDS_MOUNTS], [DOCKER]),
        ("", ["Python is too old"], [DOCKER]),
        ("", [advice.NEEDS_CAPTURE], [SUDO]),
        ("image", [advice.NEEDS_CAPTURE], ["sudo make lab"]),
        ("image", [advice.NEEDS_DOWNLOAD], ["make lab"]),
        ("", [NEEDS_THREE_MANAGERS], [INSTALL, "strongroom lab"]),
        ("systemd", [NEEDS_THREE_MANAGERS], [INSTALL, DISABLE, "strongroom lab"]),
        ("no strongroom", [NEEDS_THREE_MANAGERS], [INSTALL, "'/my venv'/strongroom lab"]),
        ("", [NEEDS_THREE_MANAGERS, NEEDS_MOUNTS], [INSTALL, SUDO]),
        ("root", [NEEDS_THREE_MANAGERS], [INSTALL.replace("sudo ", ""), "strongroom lab"]),
        ("checkout", [NEEDS_THREE_MANAGERS], ["make lab"]),
        ("present", [NEEDS_THREE_MANAGERS], ["strongroom lab"]),
        ("unusable", [NEEDS_THREE_MANAGERS], [DOCKER]),
    ],
)
def test_advice_fits_the_learners_setup(monkeypatch, tmp_path, setup, reasons, commands) -> None:
    for program in {"apt", "strongroom"} - {setup.removeprefix("no ")}:
        (tmp_path / program).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv(installation.STARTED_BY, setup)
    monkeypatch.setenv("STRONGROOM_LAB_IMAGE", "yes" if setup == "image" else "")
    monkeypatch.setattr("os.geteuid", lambda: 0 if setup == "root" else 1000)
    monkeypatch.setattr(advice, "_APT", tmp_path / "apt")
    monkeypatch.setattr(advice, "_SYSTEMD", tmp_path if setup == "systemd" else tmp_path / "none")
    monkeypatch.setattr(installation, "find_programs", lambda: Path("/my venv"))
    if setup != "checkout":
        monkeypatch.setattr(installation, "find_checkout", lambda: None)
    state = setup if setup in {"present", "unusable"} else "missing"
    phrase = advice.advise(reasons, Storage("sqlite", etcd_state=state), "")
    assert re.findall(r"`(.*?)`", phrase) == commands


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_every_step_that_can_be_skipped_has_an_expected_result(scenario) -> None:
    for step in scenario.steps:
        if scenario.needs_etcd or "not_shown" in inspect.getsource(step.run):
            assert step.question or step.expected, step.title


def test_scenario_that_cannot_start_without_etcd_still_gives_each_result(monkeypatch, tmp_path):
    with (tmp_path / "output").open("w") as out:
        monkeypatch.setattr(conductor, "Narrator", lambda waits: Narrator(out, waits=waits))
        options = conductor.StoryOptions(waits=False, stays=False, keeps=False)
        conductor.run(FAILOVER, None, Storage("sqlite"), options)
    assert (tmp_path / "output").read_text().count("Expected result: ") == len(FAILOVER.steps)


def test_error_of_unshare_is_kept_apart_from_the_reason(monkeypatch, tmp_path) -> None:
    (tmp_path / "unshare").write_text("#!/bin/sh\necho unshare failed >&2; exit 1\n")
    (tmp_path / "unshare").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    found = capabilities.probe()
    assert found.refusal == "unshare failed"
    assert "unshare" not in found.why_no_isolation
