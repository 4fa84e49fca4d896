"""A benchmark run without `--full` is too short to measure idle disk writes, and says so."""

import os
from types import SimpleNamespace

import pytest

from bench import targets
from bench.peers import at_rest
from bench.peers import run as peers
from bench.peers.sides import SERVER
from bench.release import run as release
from bench.release.sides import SHORT
from bench.rows import as_table, print_progress


def build_fake_system(name: str) -> SimpleNamespace:
    return SimpleNamespace(name=name, processes=lambda: {SERVER: [os.getpid()]})


def test_idle_benchmark_in_quick_mode_measures_memory_but_not_disk_writes() -> None:
    rows = at_rest.measure_idle_systems(
        build_fake_system("ours"),
        build_fake_system("on SQLite"),
        [build_fake_system("peer")],
        full=False,
    )
    assert {row.unit for row in rows if row.n} == {"MB", "times"}
    (left_out,) = [row for row in rows if not row.n]
    assert left_out.name == at_rest.WRITES
    assert "--full" in as_table([left_out])


def test_benchmark_in_quick_mode_explains_why_idle_disk_writes_are_not_measured(capsys) -> None:
    rows = list(release.measure([release.IDLE], SHORT))
    assert {row.name: row.n for row in rows} == {targets.IDLE_ON_SQLITE: 0, targets.IDLE_ON_ETCD: 0}
    print_progress(rows[0])
    assert capsys.readouterr().err == f"{rows[0].name}: {rows[0].note}\n"


def test_publishing_idle_benchmark_is_refused_without_full_flag(monkeypatch) -> None:
    monkeypatch.delattr(at_rest, "start_small_clusters")  # a failure must not run the benchmark
    with pytest.raises(SystemExit) as ended:
        peers.main(["--publish", "rest"])
    assert ended.value.code == 2
