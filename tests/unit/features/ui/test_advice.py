"""Tests that the web page adapts advice that was written for a terminal."""

import pytest

from strongroom.cluster.client import cautions
from strongroom.cluster.client.rotation_report import describe_queue
from strongroom.cluster.features.ui import advice as advice_module
from strongroom.cluster.features.ui.advice import advise
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.protocol import errors, read_once, value_lines

PROD = Commands("prod")


@pytest.mark.parametrize(
    ("message", "advice"),
    [
        (errors.ServiceNotFound().message, 'href="/services"'),
        (describe_queue("db", {"step": "retire"}), 'use <a href="/edit/rotate?secret=db"'),
        (
            *cautions.of_read_once({"name": "db", "read_once": read_once.PASSWORD}),
            'href="/edit/roll-back?secret=db"',
        ),
        (value_lines.describe_result(["lf"]), "tick"),
        (*cautions.of_private_key("k", "rsa"), '"/edit/attach?secret=k">the mode 0400'),
    ],
)
def test_advice_names_a_page_or_form_instead_of_a_command(message, advice):
    assert advice in advise(PROD, message)
    assert "<code>" not in advise(PROD, message)


def test_command_without_a_form_is_given_whole_for_a_terminal():
    shown = advise(PROD, "run `strongroom hook ls`")
    assert shown == "run <code>strongroom hook ls --context prod</code> in a terminal"


@pytest.mark.parametrize("name", ['"><b>', "../audit", "db&urgent=yes"])
@pytest.mark.threat("T-88")
def test_quoted_text_adds_no_markup_and_no_link_of_its_own(name):
    shown = advise(PROD, f"<b> `strongroom secret rotate {name}` <b>")
    assert "<b>" not in shown
    assert "<a " not in shown


@pytest.mark.threat("T-88")
@pytest.mark.control("T-88", without="cluster/features/ui/advice.py::advise")
def test_quoted_command_fills_in_other_fields_only_if_any_text_counts_as_a_name(monkeypatch):
    message = "`strongroom secret rotate db&urgent=yes`"
    assert "href" not in advise(PROD, message)

    unrestricted = [
        (command.replace(advice_module._NAME, r"(\S+)"), path, text)
        for command, path, text in advice_module._PAGES
    ]
    monkeypatch.setattr(advice_module, "_PAGES", unrestricted)
    assert 'href="/edit/rotate?secret=db&amp;urgent=yes"' in advise(PROD, message)


@pytest.mark.parametrize(
    "message",
    [
        "`strongroom secret inspect //evil.example`",
        "`strongroom service ps javascript:alert(1)`",
        '`strongroom secret rollback db --to 1"><img>`',
        '--label <a/href="//evil.example">',
        "`--secret source=<img>`",
        "a caller of role <img>; x (request <img>)",
    ],
)
@pytest.mark.threat("T-88")
def test_hostile_text_yields_no_element_but_code(message):
    assert "<" not in str(advise(PROD, message)).replace("<code>", "").replace("</code>", "")


def test_reason_names_an_operator_as_a_terminal_does():
    reason = "node n1 was removed by spiffe://prod.strongroom/operator/ada"
    assert PROD.quoted(reason) == "node n1 was removed by operator/ada"
