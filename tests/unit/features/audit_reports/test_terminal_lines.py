"""The work of printing many audit entries on a terminal."""

import os
import textwrap
from unittest import mock

import pytest

from strongroom.cluster.client.manager_names import ManagerNames
from strongroom.cluster.features.audit_reports.terminal_lines import print_entries
from tests.harness.fakes.screen import capture_errors, capture_screen

ENTRY = {
    "at": "2030-01-02T03:04:05.678Z", "caller": "spiffe://t/operator/alice", "allowed": True,
    "action": "secret.update", "resource": "secret/db", "detail": "",
    "changes": [{"object": "secret/db", "setting": "keep", "old": "1", "new": "7"}],
}  # fmt: skip
ENTRIES = 100


def print_many():
    print_entries([ENTRY] * ENTRIES, ManagerNames(list), folds=True)


@pytest.mark.parametrize("width", [40, 120])
def test_each_entry_takes_one_write_and_no_question_to_the_terminal(width):
    with (
        capture_screen(width) as screen,
        capture_errors() as errors,
        mock.patch.object(screen, "write", wraps=screen.write) as write,
        mock.patch.object(os, "get_terminal_size", wraps=os.get_terminal_size) as get_size,
    ):
        print_many()
    assert screen.lines().count("    keep: 1 -> 7") == ENTRIES
    assert write.call_count == ENTRIES
    assert get_size.call_count <= 1
    assert errors.getvalue().count("\r") <= 1


@pytest.mark.parametrize(("width", "wrapped"), [(40, ENTRIES), (120, 0)])
def test_only_lines_that_do_not_fit_are_wrapped(width, wrapped):
    with capture_screen(width), mock.patch.object(textwrap, "wrap", wraps=textwrap.wrap) as wrap:
        print_many()
    assert wrap.call_count == wrapped
