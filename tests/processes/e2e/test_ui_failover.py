"""The leader dies while it handles a form's request. The change is made once, and is shown."""

import html
from argparse import Namespace
from unittest import mock

import pytest

from strongroom.cluster.features.ui.forms.routes import Forms
from strongroom.cluster.features.ui.pages import application
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import OutcomeUnknown
from strongroom.cluster.protocol.https_client import _Exchange
from tests.harness.browser.web_forms import MULTIPART, encode_multipart, parse_hidden_fields
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import running_cluster, wait_until
from tests.unit.features.ui.browser import Browser


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(managers=3, engine="etcd") as running:
        running.create_secret("db", b"first")
        running.ok("POST", "/v1/services", {"name": "web", "replicas": 0})
        yield running


@pytest.fixture
def leader(cluster, monkeypatch):
    """The leader, which the page's context tries first. It runs again after the test."""
    shell, manager = open_admin_shell(cluster), cluster.leader()
    shell.ok("context", "use", "default", "--manager", manager.api)
    for name, value in shell.env.items():
        monkeypatch.setenv(name, value)
    yield manager
    if not manager.running:
        manager.start()
        cluster.unlock_all()


def kill_during_first_write(manager, *, is_committed):
    """Kill `manager` after it has stored the first write, or before it has read it."""
    send = _Exchange.send

    def send_and_kill(exchange, method, path, headers, body):
        if method == "GET" or not manager.running:
            send(exchange, method, path, headers, body)
        elif is_committed:
            send(exchange, method, path, headers, body)
            exchange.read_head()
            manager.kill()
            raise OutcomeUnknown
        else:
            manager.pause()
            send(exchange, method, path, headers, body)
            manager.kill()

    return mock.patch.object(_Exchange, "send", send_and_kill)


@pytest.mark.threat("T-164")
@pytest.mark.parametrize(
    ("path", "fields", "action", "is_committed", "result"),
    [
        ("rotate?secret=db", {"value": "second"}, "secret.rotate", False, "rotated to version"),
        ("rotate?secret=db", {"value": "third"}, "secret.rotate", True, "rotated to version"),
        (
            "edit-service?service=web",
            {"mode": "replicated", "replicas": "0", "labels": "a=b"},
            "service.update",
            True,
            "Service web updated",
        ),
    ],
)
def test_form_takes_effect_once_if_the_leader_dies_during_its_request(
    cluster, leader, path, fields, action, is_committed, result
):
    args = Namespace(context=None, edit=True)
    page = Browser(application(args, Clock(), lambda pages: Forms(Entropy(), pages).routes()), "ui")
    hidden = parse_hidden_fields(html.unescape(page.get(f"/edit/{path}").text))
    body = encode_multipart(hidden | fields)
    with kill_during_first_write(leader, is_committed=is_committed):
        sent = page.send("POST", f"/edit/{path}", body, content_type=MULTIPART)
    assert not leader.running
    assert result in page.get(sent.headers["location"]).text
    wait_until(lambda: "not known" not in page.get(sent.headers["location"]).text, "its progress")
    entries = cluster.ok("GET", f"/v1/audit?action={action}")["entries"]
    assert [entry["request_id"] for entry in entries].count(hidden["request_id"]) == 1
