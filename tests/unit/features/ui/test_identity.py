"""Tests that an open page stays with its operator and cluster, whatever other terminals do."""

from argparse import Namespace

import pytest

from strongroom.cluster.features.ui.forms.routes import Forms
from strongroom.cluster.features.ui.identity import Identity
from strongroom.cluster.features.ui.pages import application
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.api.status import read_status
from strongroom.cluster.protocol.errors import Conflict
from tests.harness.browser.web_forms import MULTIPART, encode_multipart, parse_hidden_fields
from tests.unit.cli.fixtures import build_client_context, second_manager
from tests.unit.features.ui.browser import Browser
from tests.unit.features.ui.canned import STATUS

__all__ = ["second_manager"]

OTHERS = [{"operator": "mallory"}, {"trust_domain": "other.example"}]


@pytest.fixture
def page(context, manager):
    manager.on("GET /v1/status", (200, STATUS))
    manager.on("POST /v1/secrets", (201, {"id": "s1", "name": "db", "version": 1}))
    args = Namespace(context=None, edit=True)
    return Browser(application(args, Clock(), lambda pages: Forms(Entropy(), pages).routes()), "ui")


@pytest.fixture
def use_other(authority, files, second_manager):
    """Return a function that does what `strongroom context use other` does."""

    def use():
        files.save(build_client_context(authority, (second_manager.endpoint,), name="other"))
        files.use("other")

    return use


def send_new_secret(page, hidden):
    body = encode_multipart({**hidden, "name": "db", "value": "x"})
    sent = page.send("POST", "/edit/new-secret", body, content_type=MULTIPART)
    return page.get(sent.headers["location"]).text


@pytest.mark.threat("T-86")
def test_page_and_form_keep_their_context_when_another_becomes_current(
    page, use_other, second_manager
):
    hidden = parse_hidden_fields(page.get("/edit/new-secret").text)
    use_other()
    assert "Cluster lab<" in page.get("/").text
    assert "Secret db created" in send_new_secret(page, hidden)
    assert second_manager.requests == []


def test_commands_name_the_pages_context_once_a_terminal_may_choose_another(page, use_other):
    assert "<code data-copy>strongroom status<" in page.get("/").text
    use_other()
    assert "<code data-copy>strongroom status --context lab<" in page.get("/").text
    assert "--context lab" in page.get("/edit/new-secret", accept="text/plain").text


@pytest.mark.parametrize("other", OTHERS)
def test_page_sends_nothing_while_its_context_is_of_another_operator_or_cluster(
    page, files, context, manager, other
):
    hidden = parse_hidden_fields(page.get("/edit/new-secret").text)
    files.save(context._replace(**other))
    assert "another operator or cluster" in page.get("/").text
    assert "another operator or cluster" in send_new_secret(page, hidden)
    assert manager.requests == []
    files.save(context)
    assert page.get("/").status == 200


@pytest.mark.parametrize("other", OTHERS)
def test_request_is_not_repeated_as_another_operator(files, context, manager, other):
    connection = Identity(Namespace(context=None)).connect()
    manager.on("GET /v1/status", (503, {"code": "no_quorum", "message": "wait"}), (200, STATUS))
    files.save(context._replace(**other))
    with pytest.raises(Conflict):
        connection.send(read_status())
    assert len(manager.requests) == 1


def test_page_uses_a_new_certificate_of_its_operator(page, authority, files, context, manager):
    files.save(context._replace(not_after=1.0))
    assert page.get("/").status == 401
    files.save(build_client_context(authority, (manager.endpoint,)))
    assert page.get("/").status == 200


def test_page_that_starts_without_a_context_keeps_the_first_one(
    authority, files, manager, use_other
):
    """An exercise's page is open before the learner restores the cluster."""
    manager.on("GET /v1/status", (200, STATUS))
    page = Browser(application(Namespace(context=None), Clock()), "ui")
    assert page.get("/").status == 404
    files.save(build_client_context(authority, (manager.endpoint,)))
    assert page.get("/").status == 200
    use_other()
    assert "Cluster lab<" in page.get("/").text
