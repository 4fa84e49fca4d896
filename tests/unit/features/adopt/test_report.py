"""Tests the layout of the report of `compose adopt`, on a terminal and in a pipe."""

from argparse import Namespace

from strongroom.cluster.features.adopt.next_steps import NextSteps
from strongroom.cluster.features.adopt.report import Report, Row, print_report
from tests.harness.fakes.screen import capture_screen

SECRETS = ("warehouse-postgres-password", "warehouse-postgres-user")
ROW = Row("web", "DATABASE_URL", SECRETS, "file", "file, by DATABASE_URL_FILE", new=True)
REPORT = Report("warehouse", "n1", "", "planned", {}, [ROW], [], [], [], [], [], [], [])
ARGS = Namespace(format="table", quiet=False)


def test_adopt_report_table_fits_the_terminal_width_without_losing_text():
    with capture_screen(80) as screen:
        print_report(ARGS, REPORT)
    assert max(map(len, screen.lines())) <= 80
    assert all(text in screen.getvalue() for text in (*SECRETS, ROW.name, ROW.detail))


def test_piped_adopt_report_prints_each_row_on_one_line(capsys):
    print_report(ARGS, REPORT)
    row = f"web      DATABASE_URL  {','.join(SECRETS)}  {ROW.detail}"
    assert capsys.readouterr().out.splitlines()[3:] == [row]


def test_adopt_report_shows_next_steps_as_commands_on_a_terminal_and_as_prose_in_a_pipe(capsys):
    following = NextSteps()
    following.add("run it again", "Store them", "strongroom compose adopt --apply")
    report = REPORT._replace(next_steps=following.sentences)
    with capture_screen(80) as screen:
        print_report(ARGS, report, following)
    assert screen.lines()[-2:] == ["Store them:", "  strongroom compose adopt --apply"]
    assert "run it again" not in screen.getvalue()
    print_report(ARGS, report, following)
    out, err = capsys.readouterr()
    assert out.splitlines()[-1] == "  run it again"
    assert err.splitlines()[-1] == screen.lines()[-1]
