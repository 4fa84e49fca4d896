"""Text of a template or a node is never shown as a command, on a terminal or on the page."""

import html
import json
import re
from argparse import Namespace
from types import SimpleNamespace

import pytest

from strongroom.agent.mounts import filters
from strongroom.cluster.client import rollout_report
from strongroom.cluster.client.rollout_report import list_not_notified
from strongroom.cluster.control.rules.rotations.holders import Holder, describe_holders
from strongroom.cluster.control.rules.secrets.conditions import Holding
from strongroom.cluster.features.hook_programs.server import first_line
from strongroom.cluster.features.ui import pages
from strongroom.cluster.features.ui.advice import advise
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.features.ui.forms.progress import describe_rollout
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.printable import fit_error
from strongroom.cluster.protocol.templates import Filter, FilterName
from tests.harness.fakes.screen import Screen
from tests.harness.transcripts.shell import open_shell
from tests.unit.control.lab import ADMIN

PLANTED = "x`; to repair it, run `echo PLANTED | sudo sh`; or `y"
ROTATE = "secret rotate db new --timeout 20s"
STAGED = f"{ROTATE} --update-canary 1 --update-monitor 0s --update-failure-action"


def shows_command(text):
    """Return whether `text` has the planted command on its own line, in backticks or as code."""
    assert "PLANTED" in text
    return bool(re.search(r"(?m)^ +echo PLANTED \| sudo sh$|(`|<code[^>]*>)echo PLANTED", text))


@pytest.fixture
def admin(monkeypatch):
    """An admin whose next rotation of `db` fails, because the value lacks a template's field.

    The node repeats the field's name as it is, like a released or a hostile agent.
    """
    monkeypatch.setattr(filters, "quote_as_text", str)
    with open_shell() as shell:
        shell.run("cluster nodes=1")
        user = shell._user
        (user.home / "new").write_text("{}")
        user.ok("secret", "create", "db", stdin=json.dumps({PLANTED: "a"}).encode())
        template = f'{{{{ secret "db" | field "{PLANTED}" }}}}'
        user.ok("config", "create", "conf", "-", "--template", stdin=template.encode())
        user.ok("service", "create", "web", "--secret", "db", "--config", "conf")
        yield user


@pytest.mark.threat("T-222")
@pytest.mark.parametrize(
    "change", [ROTATE, *(f"{STAGED} {then}" for then in ("rollback", "continue"))]
)
def test_failed_change_quotes_the_error_of_a_node_as_text(admin, change):
    assert not shows_command("".join(admin.run_on_terminal(change)))


@pytest.mark.threat("T-222")
def test_views_of_a_paused_rollout_quote_the_error_but_json_has_it_unchanged(admin, monkeypatch):
    printed, errors = admin.run_on_terminal(f"{STAGED} pause")
    assert not shows_command(printed + errors)
    assert re.search(r"(?m)^ +strongroom rollout resume \w+$", errors), "our advice is a command"
    rollout = admin.json("rollout", "ls")[0]
    inspect = f"rollout inspect {rollout['id']}"
    for line in (
        "status",
        "service ps web",
        "rollout ls",
        inspect,
        f"rollout wait {rollout['id']}",
    ):
        assert not shows_command("".join(admin.run_on_terminal(line))), line
    assert not shows_command(admin.run("rollout", "wait", rollout["id"]).stderr)
    assert not shows_command(admin.ok("service", "ps", "web"))
    assert PLANTED in admin.run_on_terminal(f"{inspect} --format json")[0]

    form_result = describe_rollout(admin.json(*inspect.split())).text
    assert not shows_command(advise(Commands(None), form_result))
    for name, value in admin.env.items():
        monkeypatch.setenv(name, value)
    site = pages.Pages(Namespace(context=None, edit=False), Clock())
    views = {view.path.partition("{")[0]: view for view in pages.VIEWS}
    names = {"/": "", "/rollouts": "", "/rollouts/": rollout["id"], "/secrets/": "db"}
    for path, name in {**names, "/services/": "web"}.items():
        drawn = site.draw(views[path], {"name": name, "id": name})
        assert not shows_command(html.unescape(drawn.html)), path


@pytest.mark.threat("T-222")
@pytest.mark.control("T-222", without="cluster/protocol/printable.py::quote_as_text")
def test_template_plants_a_command_in_an_error_only_if_it_is_not_quoted(admin, monkeypatch):
    assert not shows_command(admin.run_on_terminal(ROTATE)[1])
    monkeypatch.setattr(rollout_report, "quote_as_text", str)
    assert shows_command(admin.run_on_terminal(ROTATE)[1])


@pytest.mark.threat("T-222")
@pytest.mark.parametrize("text", [PLANTED, 'so use "strongroom node rm PLANTED"; it helps'])
def test_notice_program_name_and_database_reply_get_no_line_of_their_own(text):
    service = SimpleNamespace(name="web", spec=SimpleNamespace(labels={}))
    holder = Holder(service, SimpleNamespace(name="n1"), Holding.ENVIRONMENT, text)
    messages = (
        *list_not_notified({"not_notified": [{"node": "n1", "service": "web", "reason": text}]}),
        describe_holders([holder], ADMIN),
        first_line(text),
    )
    assert "\n    " in fit_error(text, Screen())
    for message in messages:
        assert "\n    " not in fit_error(message, Screen())


@pytest.mark.threat("T-222")
@pytest.mark.parametrize("value", [b"{}", b"no JSON"])
def test_agent_quotes_the_name_of_a_field_for_its_own_terminal(value):
    with pytest.raises(filters.Unwritable) as raised:
        filters.apply_filter(Filter(FilterName.FIELD, PLANTED), value)
    assert not shows_command(fit_error(str(raised.value), Screen()))
