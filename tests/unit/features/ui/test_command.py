"""Tests that `strongroom ui` exits at startup on invalid flags or unusable credentials."""

import socket

import pytest

from strongroom.cluster.client.context_files import Context, ContextFiles
from strongroom.cluster.features.ui.command import default_place
from tests.unit.cli.fixtures import Run


def test_port_above_65535_is_refused(run: Run) -> None:
    done = run("ui", "--port", "65536")
    assert done.code == 2
    assert "takes a port up to 65535" in done.err


def test_default_listen_address_and_port_come_from_environment() -> None:
    assert default_place({}) == default_place({"STRONGROOM_UI_PORT": ""}) == ("", 0)
    variables = {"STRONGROOM_UI_LISTEN": "127.0.0.2", "STRONGROOM_UI_PORT": "8000"}
    assert default_place(variables) == ("127.0.0.2", 8000)


def test_error_for_invalid_port_names_the_environment_variable(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STRONGROOM_UI_PORT", "http")
    done = run("ui")
    assert done.code == 1
    assert "STRONGROOM_UI_PORT takes a whole number" in done.err


def test_port_in_use_error_names_flag_or_variable_that_set_the_port(
    run: Run, files: ContextFiles, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    files.save(context)
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = str(other.getsockname()[1])
        monkeypatch.setenv("STRONGROOM_UI_PORT", port)
        by_variable, by_flag = run("ui"), run("ui", "--port", port)
    assert by_variable.code == 1
    assert by_flag.code == 1
    assert "STRONGROOM_UI_PORT" in by_variable.err
    assert "leave it out" not in by_variable.err
    assert "choose another one with --port" in by_flag.err


def test_ui_does_not_start_with_expired_or_missing_context(
    run: Run, files: ContextFiles, context: Context
) -> None:
    files.save(context._replace(not_after=1.0, role="auditor"))
    done = run("ui")
    assert done.code == 3
    assert done.out == ""
    assert "strongroom operator enrol --again" in done.err
    files.remove(context.name)
    assert "there is no context yet" in run("ui").err
