"""After a failed change, the web page offers the repair that `status` advises, and it works."""

import html
import re
import time
from argparse import Namespace
from urllib.parse import parse_qsl, urlsplit

import pytest

from strongroom.cluster.features.ui import pages
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.forms import secrets, services
from strongroom.cluster.features.ui.forms.form import Entries
from strongroom.cluster.host.system import Clock
from tests.harness.clusters.verdicts import CHANGES, OLD
from tests.harness.simulation.trials import prepare

__all__ = ["prepare"]

FORMS = {f"/edit/{form.name}": form for form in (*secrets.FORMS, *services.FORMS)}


@pytest.fixture
def fail(prepare, monkeypatch):
    """Return a function that makes a change which crashes the program."""

    def fail_change(change, check, policy=""):
        trial = prepare(f"{change} crash {check}")
        for name, value in trial.shell.env.items():
            monkeypatch.setenv(name, value)
        if policy:
            trial.run_ok(f"service update web {policy}")
        assert trial.run(CHANGES[change]).code == 6
        time.sleep(2)  # the command hears of the pause before it is stored
        return trial

    return fail_change


def draw(path, *, edit=True, **query):
    view = next(view for view in pages.VIEWS if view.path == path)
    drawn = pages.Pages(Namespace(context=None, edit=edit), Clock()).draw(view, query)
    assert drawn.status == 200, drawn.html
    return html.unescape(drawn.html)


def find_repairs(*, edit=True):
    return set(re.findall('href="(/edit/roll-back[^"]*)"', draw("/", edit=edit)))


@pytest.mark.parametrize("check", ["unchecked", "process"])
@pytest.mark.parametrize("change", ["hook", "update"])
def test_attention_links_to_one_form_whose_command_repairs_the_program(fail, change, check):
    trial = fail(change, check)
    assert not find_repairs(edit=False)
    (link,) = map(urlsplit, find_repairs())
    trial.run_ok(" ".join(FORMS[link.path].words(Entries(dict(parse_qsl(link.query))))))
    time.sleep(60)
    assert trial.ask_program() == OLD
    assert trial.party.accepted == {OLD.encode()}
    assert not find_repairs()


@pytest.mark.parametrize("check", ["unchecked", "process"])
def test_every_page_skips_the_version_that_crashed_before(fail, check):
    trial = fail("rotate", check)
    trial.run_ok("secret rollback web-v")
    assert trial.run(CHANGES["rotate"]).code == 6
    assert "rollback web-v --to 1<" in draw("/secrets/{name}", name="web-v")
    assert find_repairs() == {"/edit/roll-back?secret=web-v&version=1"}
    site, entries = (
        pages.Pages(Namespace(context=None, edit=True), Clock()),
        Entries({"secret": "web-v"}),
    )
    form = FORMS["/edit/roll-back"].view(PageClient(site.identity.connect()), site.offers, entries)
    assert form["defaults"] == {"version": "1"}


def test_list_of_secrets_shows_a_paused_rollout(fail):
    fail("rotate", "unchecked")
    assert '"badge bad">rollout paused<' in draw("/secrets", attention="1")


def test_form_that_attention_links_to_repairs_the_program_after_two_bad_updates(fail):
    trial = fail("update", "process")
    assert trial.run("service update web --secret-add web-v").code == 6
    assert find_repairs() == {"/edit/roll-back-service?service=web"}
    trial.run_ok("service rollback web")
    assert trial.ask_program() == OLD


def test_paused_urgent_rotation_warns_of_the_leaked_password_and_offers_no_way_back(fail):
    trial = fail("urgent-hook", "command")
    rollout = trial.shell.json("rollout", "ls")[0]["id"]
    warning = trial.shell.json("rollout", "inspect", rollout)["unrevoked"]
    page = draw("/rollouts/{id}", id=rollout)
    assert warning in re.sub("</?code>", "`", page)
    assert "rollout rollback" not in page
    assert not find_repairs()


@pytest.mark.parametrize("check", ["unchecked", "process"])
@pytest.mark.parametrize("change", ["rotate", "hook"])
def test_failed_rotation_under_an_update_policy_links_to_a_form_that_repairs_it(
    fail, change, check
):
    trial = fail(change, check, "--update-parallelism 1 --update-monitor 5s")
    (link,) = map(urlsplit, find_repairs())
    trial.run_ok(" ".join(FORMS[link.path].words(Entries(dict(parse_qsl(link.query))))))
    time.sleep(60)
    assert trial.ask_program() == OLD
    assert not find_repairs()


@pytest.mark.parametrize("check", ["unchecked", "process"])
@pytest.mark.parametrize("change", ["urgent", "urgent-hook"])
def test_failed_urgent_rotation_links_to_the_form_for_a_new_value(fail, change, check):
    fail(change, check)
    assert 'href="/edit/rotate?secret=web-v' in draw("/")


def test_attention_links_to_rotate_after_a_failed_rollback(fail):
    trial = fail("rotate", "unchecked")
    trial.program.crashes_with = lambda _: True
    assert trial.run("secret rollback web-v --to 1").code == 6
    page = draw("/")
    assert 'href="/edit/rotate?secret=web-v&source=typed"' in page
    assert "The rollback to version 1 has not helped" in page
    assert not find_repairs()
