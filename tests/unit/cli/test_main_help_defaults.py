"""The help states each flag's default, also where the manager applies it."""

import argparse
import re

import pytest

from strongroom.cluster.control.rules.secrets.generators import recipe
from strongroom.cluster.protocol.api.service_specs import (
    HealthDraft,
    OnChangeDraft,
    ServiceDraft,
    UpdateDraft,
)
from tools.docs_commands import actions_of, agent_parsers, leaves, meaning_of, operator_parsers


@pytest.fixture(scope="module")
def flags():
    return {
        f"{leaf.prog} {flag}": action
        for pair in (*operator_parsers(), *agent_parsers())
        for leaf, _ in leaves(*pair)
        for action in actions_of(leaf)
        for flag in action.option_strings
    }


def test_help_mentions_the_default_of_every_flag_that_has_one_in_its_parser(flags):
    silent = [
        name
        for name, action in flags.items()
        if action.default and action.default != argparse.SUPPRESS
        if "default" not in meaning_of(action)
    ]
    assert silent == []


@pytest.mark.parametrize(
    ("flag", "applied"),
    [
        ("--replicas", ServiceDraft().replicas),
        ("--on-change-timeout", OnChangeDraft().timeout_s),
        ("--update-parallelism", UpdateDraft().parallelism),
        ("--update-delay", UpdateDraft().delay_s),
        ("--update-canary", UpdateDraft().canary),
        ("--update-monitor", UpdateDraft().monitor_s),
        ("--update-patience", UpdateDraft().patience_s),
        ("--update-failure-action", UpdateDraft().on_failure),
        ("--health-interval", HealthDraft().interval_s),
        ("--health-timeout", HealthDraft().timeout_s),
        ("--health-retries", HealthDraft().retries),
        ("--health-replace", HealthDraft().replace_after_s),
    ],
)
def test_help_states_the_default_that_the_manager_gives_a_service(flags, flag, applied):
    action = flags[f"strongroom service create {flag}"]
    stated = re.findall(r"\(default[^:]*: (\w+)", action.help)
    assert list(map(action.type or str, stated)) == [applied]


@pytest.mark.parametrize("kind", ["password", "hex", "rsa"])
def test_help_states_the_length_that_the_manager_generates(flags, kind):
    help_text = flags["strongroom secret create --length"].help
    assert f"{kind} (default: {recipe(kind).length})" in help_text
