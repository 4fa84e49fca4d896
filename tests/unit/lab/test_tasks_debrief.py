"""Tests that every lab exercise has a complete debrief."""

import re

import pytest

from strongroom.lab.tasks.debrief import load_debrief
from strongroom.lab.tasks.registry import TASKS


@pytest.mark.parametrize("name", [task.name for task in TASKS])
def test_exercise_debrief_has_no_empty_section_and_cites_well_formed_cwe_or_mitre_ids(name):
    debrief = load_debrief(name)
    assert all(text.strip() for text in debrief.sections.values())
    assert debrief.entries
    for entry in debrief.entries:
        assert re.fullmatch(r"CWE-\d+|T\d{4}(\.\d{3})?", entry.id)
