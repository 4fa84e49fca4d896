"""Tests that secret files stay within the node's memory budget and each tmpfs's size limit."""

import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig, Overrides, load
from strongroom.agent.mounts.budget import MemoryBudget, NodeLimits
from strongroom.agent.mounts.table import MountTable, Outcome
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.wire import ServiceAssignment
from tests.harness.host.mounts import unmount_afterwards
from tests.unit.agent.mounts.rendering_node import build_template
from tests.unit.agent.mounts.sized_services import (
    KIB,
    apply,
    build_file,
    build_service,
    measure_used_bytes,
)

pytestmark = pytest.mark.needs_root


def collect_errors(outcome: Outcome) -> dict[str, str]:
    return {result.service_id: result.error for result in outcome.results if result.error}


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with unmount_afterwards(tmp_path / "run") as run_dir:
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir, budget_bytes=1024 * KIB)


@pytest.fixture
def table(config: AgentConfig) -> Iterator[MountTable]:
    """Yield a `MountTable` with two services, `a` and `b`. Their secrets use so much of the node's
    memory budget that a third service of the same size does not fit.
    """
    made = MountTable(config)
    large = bytes(400 * KIB)
    assert not collect_errors(
        apply(made, build_service("a"), build_service("b"), a1=large, b1=large)
    )
    yield made
    made.close()


def test_service_that_exceeds_the_nodes_memory_budget_waits_until_memory_is_free(table: MountTable):
    outcome = apply(
        table, build_service("a"), build_service("b"), build_service("c"), c1=bytes(400 * KIB)
    )
    assert list(collect_errors(outcome)) == ["c"]
    assert "budget of 1048576" in collect_errors(outcome)["c"]
    assert outcome.lasting == {"c"}
    assert table.take_relieved() == []
    suspended = ServiceAssignment("c", "c", 1, 1, 1, (), fault="no space")
    apply(table, build_service("a"), suspended)
    assert table.take_relieved() == ["c"]
    assert table.take_relieved() == []
    assert not collect_errors(
        apply(table, build_service("a"), build_service("c"), c1=bytes(400 * KIB))
    )


def test_secret_rotations_on_a_full_node_stay_within_its_memory_budget(
    table: MountTable, config: AgentConfig
):
    for version in (2, 3):
        value = bytes([version]) * 400 * KIB
        rotated = build_service("a", build_file("a", version))
        assert not collect_errors(
            apply(table, rotated, build_service("b"), **{f"a{version}": value})
        )
        assert (config.mount_root / "a/a").read_bytes() == value
        assert measure_used_bytes(config) <= 1024 * KIB


def test_lowering_memory_budget_keeps_files_and_allows_rotation(
    table: MountTable, config: AgentConfig
) -> None:
    table.close()
    smaller = MountTable(replace(config, budget_bytes=KIB))
    smaller.adopt()
    rotated, moved = build_service("a", build_file("a", 2)), build_service("b", uid=61_500)
    outcome = apply(smaller, rotated, moved, build_service("c"), a2=b"2" * 400 * KIB, c1=b"c")
    smaller.close()
    assert list(collect_errors(outcome)) == ["c"]
    assert (config.mount_root / "a/a").read_bytes() == b"2" * 400 * KIB
    assert (config.mount_root / "b/b").read_bytes() == bytes(400 * KIB)


def test_template_rendering_stops_once_the_output_exceeds_the_mount_size(config: AgentConfig):
    """To detect whether rendering stops, the test puts a template with a syntax error after several
    templates that overfill the mount. The agent must report the full mount; a syntax error would
    show that it kept rendering.
    """
    table = MountTable(replace(config, size_bytes=1024 * KIB, budget_bytes=None))
    copies = [build_template(build_file("a"), target=f"t{number}") for number in range(4)]
    invalid = build_template(build_file("a"), target="z", secret_id="c2")
    text = b'{{ secret "a" }}'
    outcome = apply(
        table,
        build_service("a", build_file("a"), *copies, invalid),
        a1=bytes(300 * KIB),
        c11=text,
        c21=b"{{",
    )
    assert "is full; raise size_bytes" in collect_errors(outcome)["a"]
    assert outcome.lasting == {"a"}
    assert table.take_relieved() == []


def test_invalid_template_is_a_permanent_failure_but_a_missing_secret_value_is_temporary(
    table: MountTable,
):
    outcome = apply(table, build_service("c", build_template()), build_service("d"), c11=b"{{")
    assert collect_errors(outcome).keys() == {"c", "d"}
    assert outcome.lasting == {"c"}


def test_new_service_is_refused_at_open_file_limit() -> None:
    budget = MemoryBudget(NodeLimits(2**30, 1, 1, services=1))
    budget.record("a", KIB)
    assert "open files" in budget.find_refusal("b", KIB)
    assert budget.find_refusal("a", 2 * KIB) == ""


def test_ulimit_lowers_the_budget_for_agent_memory_but_not_the_budget_for_tmpfs_files() -> None:
    script = (
        "from strongroom.agent.mounts.budget import NodeLimits as L; m = L.measure(None); "
        "print(m.staged_bytes, m.files_bytes)"
    )
    argv = ["/bin/sh", "-c", 'ulimit -d 100000 && exec "$@"', "sh", sys.executable, "-c", script]
    staged_bytes, files_bytes = map(int, subprocess.check_output(argv).split())
    assert staged_bytes < 100_000 * KIB // 4 < 100_000 * KIB < files_bytes


def test_memory_budget_must_be_positive(tmp_path: Path) -> None:
    (tmp_path / "agent.toml").write_text("budget_bytes = 0\n")
    with pytest.raises(InvalidRequest, match="budget_bytes must be positive"):
        load(Overrides(), tmp_path / "agent.toml")
