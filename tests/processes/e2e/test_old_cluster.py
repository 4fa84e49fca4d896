"""Test reports, the web UI, backups and audit trimming on a cluster with a long history.

The commands and the UI run in this process, so that a test with less data can lower their response
size limit.

The history's delivery receipts all belong to one node. Half are for one secret, and a tenth are for
removed secrets.
"""

import contextlib
import html
import io
import json
import re
import shutil
import tempfile
import time
from argparse import Namespace
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import pytest

from strongroom.cluster.cli.main import main
from strongroom.cluster.features.ui.forms.routes import Forms
from strongroom.cluster.features.ui.pages import VIEWS, application
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol import https_client
from strongroom.cluster.store.records.deliveries import ReceiptRecord
from tests.harness.clusters.ageing import age_cluster, build_dropped_receipt
from tests.harness.clusters.command_line import CommandResult
from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until
from tests.unit.features.ui.browser import Browser
from tools.docs_commands import leaves, operator_parsers

REPORTS: Final = {
    **dict.fromkeys(
        (
            "secret ls", "config ls", "service ls", "service ids", "service names", "rollout ls",
            "status", "image ls", "image policies", "hook ls", "manager ls", "node ls", "token ls",
            "context ls", "context show", "operator ls", "operator leftovers",
            "operator signing-key ls", "team ls", "project ls", "audit tail",
            "audit query", "audit verify", "audit checkpoint", "events", "key unlock ls", "ca ls",
            "backup lost", "backup rights ls", "backup key ls",
        ),
        "",
    ),
    **{f"secret {verb}": "often" for verb in ("inspect", "where", "access")},
    "secret rotation": "often",
    "secret versions": "often",
    **{f"service {verb}": "web" for verb in ("inspect", "ps", "logs")},
    "config inspect": "settings",
    "rollout inspect": "{rollout}",
    "rollout wait": "{rollout}",
    "node inspect": "n1",
    "node exposure": "n1",
    "team inspect": "red",
    "audit export": "-",
    "audit archives": "--admin-socket {socket}",
    "key unlock verify": "--unlock-key-file unlock.key",
    "doctor": "--admin-socket {socket}",
    "backup verify": "backups/old.backup --unlock-key-file unlock.key",
    "backup ls": "backups",
}  # fmt: skip
"""The commands that list or report, with their arguments."""
CHANGING_VERBS: Final = (
    "create", "import", "rotate", "rollback", "update", "prune", "label", "rm", "pause", "resume",
    "add", "sign", "withdraw", "drain", "activate", "admit", "trust", "evict", "use", "accept",
    "login", "enrol", "renew", "set", "discard", "restore", "promote", "demote", "adopt", "up",
    "down", "init", "join", "run", "unlock", "setup", "finish", "migrate", "recover-space",
    "recover-quorum",
)  # fmt: skip
WITHOUT_HISTORY: Final = (
    "lab", "dev", "completion", "compose metadata", "context export", "backup export",
    "hook test", "image check", "sign-on test", "sign-on show",
)  # fmt: skip
"""Commands, or their first words, that read neither receipts nor the audit."""
HOURLY: Final = [f"hourly-{number}" for number in range(4)]
PAGES: Final = {
    "/secrets/{name}": "often",
    "/configs/{name}": "settings",
    "/services/{name}": "web",
    "/nodes/{name}": "n1",
    "/teams/{name}": "red",
    "/operators/{name}": "admin",
}


def test_every_command_that_reads_history_is_tested_on_a_cluster_with_a_long_history() -> None:
    commands = {
        command.prog.removeprefix("strongroom ")
        for parser, summary in operator_parsers()
        for command, _ in leaves(parser, summary)
    }
    others = {
        command
        for command in commands - {*REPORTS, "ui"}
        if command.split()[-1] not in CHANGING_VERBS and not command.startswith(WITHOUT_HISTORY)
    }
    assert others == set()
    assert REPORTS.keys() - commands == set()


def run(line: str) -> CommandResult:
    out, err = io.StringIO(), io.StringIO()
    began_s = time.monotonic()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = main(line.split())
    print(f"{time.monotonic() - began_s:6.1f} s  {line}")  # noqa: T201  # for `pytest -s`
    return CommandResult(code, out.getvalue(), err.getvalue())


def ok(line: str) -> CommandResult:
    done = run(line)
    assert done.code == 0, (line, done.stderr[-2000:], done.stdout[-2000:])
    return done


def run_json(line: str) -> Any:
    return json.loads(ok(f"{line} --format json").stdout)


@dataclass(frozen=True)
class OldCluster:
    """A cluster that looks long-used: its store has many old audit and secret delivery records."""

    cluster: RunningCluster
    receipts: int
    secrets: frozenset[str]
    """The names of all secrets that node n1 has ever received."""
    rollout: str

    @property
    def socket(self) -> Path:
        return self.cluster.managers[-1].admin_socket


def generate_receipts(cluster: RunningCluster, count: int) -> Iterator[ReceiptRecord]:
    """Yield `count` records of secret deliveries to node n1, spread over the last 80 days.

    The oldest record is for a secret version that is still in use.
    """
    node = cluster.node("n1")["id"], "n1"
    ids = {secret["name"]: secret["id"] for secret in cluster.ok("GET", "/v1/secrets")["secrets"]}
    first_s, step_s = time.time() - 80 * 86_400, 79 * 86_400 / count
    yield build_dropped_receipt((ids["forgotten"], "forgotten"), 1, node, first_s)
    for number in range(1, count):
        name = ["often"] * 5 + HOURLY + [f"removed-{number}"]
        secret = ids.get(name[number % 10], f"{number:026}"), name[number % 10]
        yield build_dropped_receipt(secret, 1 + number, node, first_s + number * step_s)


def add_history(cluster: RunningCluster, receipts: int, links: int) -> OldCluster:
    ok(f"operator renew admin --admin-socket {cluster.managers[0].admin_socket}")
    Path("unlock.key").touch(0o600)
    Path("unlock.key").write_text(cluster.unlock_key)
    for name in ("often", "forgotten", *HOURLY):
        ok(f"secret create {name} --generate password")
    Path("settings").write_text("a = 1")
    ok("config create settings settings")
    ok("team create red")
    ok("service create web --secret often --config settings --logs")
    ok("secret update often --rotate-every 30d --generate password")
    old = list(generate_receipts(cluster, receipts))
    age_cluster(cluster, old, links)
    ok("secret rotate often --generate --timeout 90s")
    rollout = run_json("rollout ls")[0]["id"]
    return OldCluster(cluster, receipts, frozenset(receipt.secret_name for receipt in old), rollout)


def run_reports(old: OldCluster) -> None:
    for command, arguments in REPORTS.items():
        line = f"{command} {arguments}".format(rollout=old.rollout, socket=old.socket)
        if command == "doctor":  # it also judges this machine
            assert "manager m1 clock" in run(line).stdout
        else:
            ok(line)


def check_exposure(old: OldCluster) -> None:
    table = ok("node exposure n1")
    assert re.search(r"^forgotten +1 +primary +yes", table.stdout, re.MULTILINE)
    assert "older rows are not shown" in table.stderr
    assert set(re.findall(r"[\w-]+", table.stdout + table.stderr)) >= old.secrets
    assert set(ok("node exposure n1 -q").stdout.split()) == old.secrets
    exposure = run_json("node exposure n1")
    assert len(exposure["receipts"]) + exposure["left_out"] == exposure["versions"] > old.receipts
    assert "older rows are not shown" in ok("secret where often -q").stderr
    assert re.search(r"^2 .* n1 ", ok("secret where often --version 2").stdout, re.MULTILINE)


def check_pages(old: OldCluster) -> None:
    args = Namespace(context=None, edit=True)
    pages = application(args, Clock(), lambda drawn: Forms(Entropy(), drawn).routes())
    paths = [view.path.format(name=PAGES.get(view.path), id=old.rollout) for view in VIEWS]
    paths += ["/edit/evict?node=n1", "/edit/remove-secret?secret=often"]
    texts = {}
    for path in paths:
        seen = Browser(pages, "page").get(path)
        assert seen.status == 200, (path, seen.text[-2000:])
        texts[path] = html.unescape(seen.text)
    shortened = {path for path, text in texts.items() if "older receipts are not shown" in text}
    assert shortened == {"/nodes/n1", "/deliveries"}
    assert "1 to 50 of " in texts["/secrets/often"]
    for path in ("/nodes/n1", "/deliveries", "/edit/evict?node=n1"):
        assert "/secrets/forgotten" in texts[path]


def check_eviction(old: OldCluster) -> None:
    done = ok("node evict n1 --rotate --timeout 90s")
    assert re.search(r"^forgotten +1 +must be rotated", done.stdout, re.MULTILINE)
    assert re.search(r"^often .* done", done.stdout, re.MULTILINE)
    removed = {name for name in old.secrets if name.startswith("removed-")}
    assert set(re.findall(r"removed-\d+", done.stderr)) == removed
    assert run_json("node evict n1")["exposure"]["left_out"]


def check_key_rotation_and_trim(old: OldCluster, links: int) -> None:
    rotated = run_json("key rotate")
    assert rotated["epoch"] == 2
    assert rotated["resealed"] > old.receipts
    log = old.cluster.managers[0].text
    wait_until(lambda: "keys.epoch_dropped" in log(), "the audit is trimmed", 600)
    (archive,) = run_json(f"audit archives --admin-socket {old.socket}")
    assert archive["links"] >= links
    assert run_json("audit verify")["links"] < links
    exported = ok(f"audit export - --archive {archive['name']} --admin-socket {old.socket}")
    assert exported.stdout.count("\n") > links * 0.9


def restore(old: OldCluster) -> None:
    old.cluster.managers[0].stop()
    old.cluster.add_manager()
    shutil.rmtree("strongroom")  # the contexts are lost too, so that the new one is used
    ok(
        f"backup restore backups/old.backup --engine {old.cluster.engine} "
        f"--unlock-key-file unlock.key --admin-socket {old.socket}"
    )


@pytest.fixture(autouse=True)
def operator_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("STRONGROOM_CONTEXT", raising=False)
    monkeypatch.chdir(tmp_path)
    Path("backups").mkdir()


def test_reports_on_a_long_delivery_history_stay_within_the_response_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with running_cluster(agents=1) as cluster:
        old = add_history(cluster, receipts=1_000, links=40)
        ok("backup create backups/old.backup")
        monkeypatch.setattr(https_client, "RESPONSE_LIMIT", 64 * 1024)
        run_reports(old)
        check_exposure(old)
        check_pages(old)
        check_eviction(old)


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "etcd"])
def test_commands_work_with_100_000_delivery_receipts_and_audit_records(
    engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", "/dev/shm")  # a disk would take minutes to sync them
    with running_cluster(agents=1, engine=engine) as cluster:
        # The audit is trimmed at 100,000 links; `key rotate` adds the rest.
        old = add_history(cluster, receipts=100_000, links=99_800)
        ok("backup create backups/old.backup")
        run_reports(old)
        check_exposure(old)
        check_pages(old)
        assert run_json("audit verify")["links"] > 99_800
        check_eviction(old)
        check_key_rotation_and_trim(old, 100_000)
        restore(old)
        assert run_json("audit verify")["whole"]
        check_exposure(old)
        ok("status")
        ok("backup lost")
