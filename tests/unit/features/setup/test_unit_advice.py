"""Tests setup's advice on which lines to change in systemd units that the user has edited."""

import re

import pytest

from strongroom.cluster.features.setup.unit_advice import list_advice, require_setuid
from strongroom.cluster.features.setup.units import MANAGER
from strongroom.cluster.protocol.errors import Conflict
from tests.harness.documentation.how_to_pages import PAGES, ROOT
from tests.harness.documentation.pages import read_section

SHIPPED = (ROOT / "packaging/systemd" / MANAGER).read_text()


def write_drop_in(directory, line):
    (directory / f"{MANAGER}.d").mkdir(exist_ok=True)
    (directory / f"{MANAGER}.d/override.conf").write_text(f"[Service]\n{line}\n")


def test_setup_reports_a_line_missing_from_a_hand_edited_systemd_unit(tmp_path):
    line, edited = "RuntimeDirectoryPreserve=yes", {tmp_path / MANAGER: SHIPPED.encode()}
    (tmp_path / MANAGER).write_text(SHIPPED.replace(line, f"Nice = 3\n#{line}") + line)
    differs, lacks, consequence = list_advice(edited, tmp_path)
    assert lacks == f"  under [Service], it lacks: {line}"
    assert "lose their socket" in consequence
    write_drop_in(tmp_path, line)
    assert list(list_advice(edited, tmp_path)) == [differs]


@pytest.mark.parametrize("repair", ["SystemCallFilter=setuid setuid32", "SystemCallFilter="])
def test_setup_refuses_a_unit_that_denies_setuid_until_a_later_line_allows_it(tmp_path, repair):
    line, unit = "SystemCallFilter=setuid setuid32\n", tmp_path / MANAGER
    unit.write_text(SHIPPED.replace(line, "").replace("[Service]\n", f"[Service]\n{line}"))
    with pytest.raises(Conflict, match=line.strip()):
        require_setuid(unit)
    write_drop_in(tmp_path, repair)
    require_setuid(unit)


def test_setup_advises_marking_each_systemd_readwritepaths_entry_as_optional(tmp_path):
    write_drop_in(tmp_path, 'ReadWritePaths=/mnt/backups -/srv "/mnt/a b"')
    (advice,) = list_advice({}, tmp_path)
    line = re.search("write (.*), then", advice)[1]
    assert line == 'ReadWritePaths=-/mnt/backups -/srv "-/mnt/a b"'
    write_drop_in(tmp_path, line)
    assert not list(list_advice({}, tmp_path))


def test_setup_warns_if_a_systemd_unit_runs_agent_exec_without_a_restart_delay(tmp_path):
    unit = re.search(
        r"```ini\n(.*?)```", read_section(PAGES, "install#a-services-unit"), re.DOTALL
    )[1]
    released = re.sub("RestartSec=.*", "", unit)
    (tmp_path / "manual.service").write_text(unit)
    (tmp_path / "released.service").write_text(released)
    (tmp_path / "other.service").write_text(released.replace("strongroom-agent exec", "other"))
    (tmp_path / "gone.service").symlink_to("nowhere")
    (advice,) = list_advice({}, tmp_path)
    assert advice.startswith(f"{tmp_path}/released.service gives up")
