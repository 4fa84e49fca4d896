"""The lab's advice to install a package fits the environment that it runs in."""

import sys

import pytest

from strongroom.lab.machine.installation import describe_missing_pip, format_install_command

PYTHON = "'/my venv/python'"


@pytest.mark.parametrize(
    ("tools", "command"),
    [
        ({"pip", "uv"}, f"{PYTHON} -m pip install 'a==1.*'"),
        ({"uv"}, f"uv pip install --python {PYTHON} 'a==1.*'"),
        (set(), f"{PYTHON} -m ensurepip && {PYTHON} -m pip install 'a==1.*'"),
    ],
)
def test_install_advice_uses_pip_uv_or_ensurepip_as_available(
    tools, command, tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr(sys, "executable", "/my venv/python")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delitem(sys.modules, "pip", raising=False)
    if "pip" in tools:
        (tmp_path / "pip.py").touch()
        monkeypatch.syspath_prepend(tmp_path)
    else:
        monkeypatch.setitem(sys.modules, "pip", None)
    if "uv" in tools:
        (tmp_path / "uv").touch(0o755)
    assert format_install_command("a==1.*") == command
    assert bool(describe_missing_pip()) is ("pip" not in tools)
