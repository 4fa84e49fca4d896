"""Each import-linter contract reports a forbidden import that is added on purpose."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.harness.security.planted import plant_tree

VIOLATIONS = [
    # the start of the contract's name, the importing module, the imported one
    ("The manager's layers", "cluster.store.batch", "strongroom.cluster.control.policy"),
    ("The manager's layers", "cluster.backup.file", "strongroom.cluster.manager.duties"),
    ("The manager's layers", "cluster.client.output", "strongroom.cluster.cli.backups.backup"),
    ("The agent's layers", "agent.config", "strongroom.agent.mounts.mounts"),
    ("The core imports", "cluster.cli.machines.node", "strongroom.cluster.features.ui.listing"),
    ("The core imports", "agent.membership.trust", "strongroom.agent.features.doctor"),
    ("A feature", "cluster.features.ui.guard", "strongroom.cluster.features.dev.shell"),
    ("A feature", "agent.features.spiffe.server", "strongroom.agent.features.metrics"),
    ("The command line", "cluster.features.ui.guard", "strongroom.cluster.store.batch"),
    (
        "Rules lie",
        "cluster.control.rules.secrets.versions",
        "strongroom.cluster.control.operations.keys",
    ),
    (
        "The subjects",
        "cluster.control.rules.secrets.versions",
        "strongroom.cluster.control.rules.rollouts.waits",
    ),
    ("Decisions are pure", "cluster.control.rules.secrets.generators", "asyncio"),
    ("The command line", "cluster.client.output", "strongroom.cluster.store.batch"),
    ("The agent shares", "agent.config", "strongroom.cluster.config"),
    ("The agent shares", "agent.main", "strongroom.cluster.logs"),
    ("The agent shares", "agent.session.lease", "strongroom.cluster.hook.program"),
    ("The agent shares", "agent.host.linux", "strongroom.cluster.features.metrics.counters"),
    ("Decisions are pure", "cluster.control.policy", "time"),
    ("The manager never", "cluster.manager.duties", "strongroom.agent.host.linux"),
    ("Only `strongroom lab`", "agent.main", "strongroom.lab.machine.layout"),
    ("The protocol", "cluster.protocol.ids", "cryptography"),
]


@pytest.fixture(scope="module")
def reports(tmp_path_factory):
    """Add the forbidden imports in `VIOLATIONS` to a copy of the source, and run import-linter on
    it. Return the linter's report for each broken import rule, by the rule's name.

    The imports are added under `if TYPE_CHECKING`, to check that the rules apply there too.
    """
    place = tmp_path_factory.mktemp("contracts")
    plant_tree((), place)
    for _, importer, imported in VIOLATIONS:
        with (place / f"{importer.replace('.', '/')}.py").open("a") as module:
            module.write(f"if TYPE_CHECKING:\n    import {imported}\n")
    for package in ("agent", "cluster"):
        (place / package / "unlisted.py").touch()
    done = subprocess.run(
        [Path(sys.executable).with_name("lint-imports"), "--no-cache"],
        cwd=place, env=os.environ | {"COLUMNS": "500"}, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 1, done.stdout + done.stderr
    _, *parts = re.split(r"^(.+)\n-+\n", done.stdout, flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))


@pytest.mark.parametrize(("contract", "importer", "imported"), VIOLATIONS)
def test_import_contract_reports_a_forbidden_import(reports, contract, importer, imported):
    report = "".join(text for name, text in reports.items() if name.startswith(contract))
    assert f"strongroom.{importer} -> {imported} " in report, reports


@pytest.mark.parametrize(
    ("contract", "package"), [("The manager's layers", "cluster"), ("The agent's layers", "agent")]
)
def test_layers_contract_reports_a_module_that_is_in_no_layer(reports, contract, package):
    report = "".join(text for name, text in reports.items() if name.startswith(contract))
    assert f"strongroom.{package}.unlisted" in report, reports


def test_every_import_contract_is_tested_with_a_violation(root):
    linter = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["importlinter"]
    planted = tuple(contract for contract, _, _ in VIOLATIONS)
    assert [
        contract["name"]
        for contract in linter["contracts"]
        if not contract["name"].startswith(planted)
    ] == []
