"""A short run reports no cost whose period is longer than its window, and says so."""

import os
from types import SimpleNamespace

import pytest

from bench import targets
from bench.peers import at_rest
from bench.peers import run as peers
from bench.peers.sides import SERVER
from bench.release import run as release
from bench.release.sides import SHORT
from bench.rows import announce, as_table


def side(name: str) -> SimpleNamespace:
    return SimpleNamespace(name=name, processes=lambda: {SERVER: [os.getpid()]})


def test_short_run_beside_the_peers_has_memory_but_no_idle_writes() -> None:
    rows = at_rest.rows(side("ours"), side("on SQLite"), [side("peer")], full=False)
    assert {row.unit for row in rows if row.n} == {"MB", "times"}
    (left_out,) = [row for row in rows if not row.n]
    assert left_out.name == at_rest.WRITES
    assert "--full" in as_table([left_out])


def test_short_run_beside_the_release_has_no_idle_writes(capsys) -> None:
    rows = list(release.measure([release.IDLE], SHORT))
    assert {row.name: row.n for row in rows} == {targets.IDLE_ON_SQLITE: 0, targets.IDLE_ON_ETCD: 0}
    announce(rows[0])
    assert capsys.readouterr().err == f"{rows[0].name}: {rows[0].note}\n"


def test_short_run_does_not_replace_the_published_idle_writes(monkeypatch) -> None:
    monkeypatch.delattr(at_rest, "on_small_machines")  # a failure must not run the benchmark
    with pytest.raises(SystemExit) as ended:
        peers.main(["--publish", "rest"])
    assert ended.value.code == 2
