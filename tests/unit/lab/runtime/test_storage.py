"""The lab prefers a tested etcd, then a newer one, and then SQLite."""

import pytest

from strongroom.lab.runtime.storage import choose_storage


@pytest.mark.parametrize(
    ("on_path", "unpacked", "chosen", "more_flags"),
    [
        ("3.99.2", "3.3.25", "3.99.2", ("--allow-untested-etcd", "3.99")),
        ("3.5.5", "4.0.0", "4.0.0", ("--allow-untested-etcd", "4.0")),
        ("3.99.2", "3.6.5", "3.6.5", ()),
        ("3.5.5", "3.3.25", None, ()),
    ],
)
def test_untested_newer_etcd_is_chosen_only_if_no_tested_version_exists(
    tmp_path, monkeypatch, on_path, unpacked, chosen, more_flags
):
    programs = {on_path: tmp_path / "bin/etcd", unpacked: tmp_path / ".tools/etcd-a/usr/bin/etcd"}
    for version, program in programs.items():
        program.parent.mkdir(parents=True)
        program.write_text(f"#!/bin/sh\necho 'etcd Version: {version}'\n")
        program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    expected = ("--etcd", str(programs[chosen]), *more_flags) if chosen else ()
    assert choose_storage(None, tmp_path).manager_flags == expected
