"""The plain table, which a pipe gets."""

import re

from strongroom.cluster.client.output import WIDEST_COLUMN, print_table

HEADINGS = ["NAME", "LABELS", "UPDATED"]
USUAL = [[f"secret-{number}", "team=shop", "today"] for number in range(100)]
LABELLED = ["labelled", ",".join(f"key-{number}={'v' * 128}" for number in range(32)), "today"]


def print_lines(capsys, rows):
    print_table(HEADINGS, rows)
    return capsys.readouterr().out.splitlines()


def test_very_wide_cell_adds_nothing_to_the_other_rows(capsys):
    assert print_lines(capsys, [*USUAL, LABELLED])[:-1] == print_lines(capsys, USUAL)


def test_row_with_a_very_wide_cell_keeps_its_text_and_its_columns(capsys):
    assert re.split("  +", print_lines(capsys, [*USUAL, LABELLED])[-1]) == LABELLED


def test_cells_up_to_the_limit_are_aligned(capsys):
    lines = print_lines(capsys, [*USUAL, ["wide", "x" * WIDEST_COLUMN, "today"]])
    assert {line.index("today") for line in lines[1:]} == {lines[0].index("UPDATED")}
